//! A worker of the queue `mail`. It sends up to 16 mails at a time, until Ctrl-C. Start as many as you like.
//!
//! Run `flowstone dev`, `flowstone topic create jobs`, `flowstone queue create mail --topic jobs`, then
//! `cargo run -p flowstone-client --example mail_worker`. `echo ada@example.com | flowstone produce jobs` adds a job.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_client::{Client, Job, Result};

async fn send_mail(to: &str) -> std::io::Result<()> {
    tokio::time::sleep(Duration::from_millis(500)).await;
    println!("sent a mail to {to}");
    Ok(())
}

async fn run(job: Job) -> Result<()> {
    let to = job.record().value_text().into_owned();
    if !to.contains('@') {
        return job.reject("not a mail address").await; // no further attempt
    }
    tokio::select! {
        sent = send_mail(&to) => match sent {
            Ok(()) => job.accept().await,
            Err(_) => job.release().await, // another attempt after the back-off
        },
        () = job.lock_lost() => job.release().await, // another worker may have the job
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder("localhost:7070").on_wait(|wait| eprintln!("{wait}")).connect().await?;
    let mut worker = client.queue("mail").jobs_max(16).start().await?;
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    while let Some(job) = tokio::select! { job = worker.next_job() => job, _ = &mut interrupted => None } {
        let job = job?;
        tokio::spawn(async move { run(job).await.inspect_err(|error| eprintln!("{error}")) });
    }
    worker.close(Duration::from_secs(30)).await // waits for the mails that are being sent
}
