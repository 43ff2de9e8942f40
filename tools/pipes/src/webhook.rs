//! From topics to a webhook, at least once: one `POST` for each record, in the order of its partition.

mod delivery;
mod endpoint;
mod lanes;
mod letters;

use flowstone_tool_file::Table;
use flowstone_tool_file::names::Names;

use self::endpoint::Endpoint;
use crate::bad_records::OnBad;
use crate::error::Result;
use crate::finding::Finding;
use crate::pipe::Pipe;
use crate::{election, inputs};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) topics: Names,
    pub(crate) endpoint: Endpoint,
    on_bad: OnBad,
}

impl Settings {
    /// `topics` is `None` after a mistake. `outer` are the keys of the top level.
    pub(crate) fn read(topics: Option<Names>, to: &Table<'_>, on_bad: OnBad, outer: &[&str]) -> Option<Self> {
        to.allow(&["webhook", "secret_file", "token_file", "ca"], outer);
        Some(Self { endpoint: Endpoint::read(to)?, topics: topics?, on_bad })
    }
}

pub(crate) async fn check(pipe: &Pipe, settings: &Settings) -> Result<Vec<Finding>> {
    let Settings { topics, endpoint, on_bad } = settings;
    let inputs = inputs::list(pipe, topics).await?;
    let mut findings = inputs::check(pipe, topics, &inputs).await?;
    findings.extend(inputs.iter().map(|input| Finding::ok(format!("{} goes to {endpoint}", input.name))));
    findings.push(match endpoint.probe().await {
        Ok(()) => Finding::ok(format!("{endpoint} takes connections; no request was sent")),
        Err(why) => Finding::warning(format!("{why}; the pipe waits for the receiver")),
    });
    if !endpoint.is_authenticated() {
        findings.push(Finding::warning("the receiver cannot tell who sends; add `secret_file` to sign the requests"));
    }
    if *on_bad == OnBad::Keep {
        findings.extend(letters::check(pipe).await?);
    }
    Ok(findings)
}

pub(crate) async fn run(pipe: &Pipe, settings: &Settings) -> Result<()> {
    let work = async {
        while !pipe.is_stopped() {
            let courier = delivery::Courier::new(pipe, &settings.endpoint, settings.on_bad).await?;
            lanes::run(pipe, &settings.topics, courier).await?;
        }
        Ok(())
    };
    election::in_charge(pipe, work).await
}

pub(crate) async fn reset(pipe: &Pipe) -> Result<Vec<String>> {
    election::delete_group(pipe, &pipe.topic()).await?;
    let group = lanes::group(pipe);
    Ok(vec![match election::delete_group(pipe, &group).await? {
        true => format!("deleted the group {group}, which had the pipe's positions"),
        false => "the pipe has no positions".to_owned(),
    }])
}
