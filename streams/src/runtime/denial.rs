//! Adds all permissions that an app needs to the error about the first one that it lacks.

use flowstone_basics::shell::quoted;
use flowstone_client::Client;

use crate::error::{Error, ErrorKind};
use crate::plan::{Delivery, Plan};

/// Returns other errors as they are.
pub(super) async fn explained(client: &Client, plan: &Plan, error: Error) -> Error {
    if error.kind() != ErrorKind::Denied {
        return error;
    }
    let principal =
        client.security().who_am_i().await.map_or_else(|_| "USER".to_owned(), |identity| identity.principal);
    let user = quoted(principal.strip_prefix("User:").filter(|name| !name.contains(':')).unwrap_or(&principal));
    let app = &plan.name;
    let mut grants = vec![format!("all --topic '{app}.*'"), format!("read --group {app}")];
    if !plan.sinks.is_empty() {
        grants.push(format!("read --group '{app}.*'"));
    }
    if plan.settings.delivery == Delivery::ExactlyOnce {
        grants.push(format!("write --transactional-id '{app}.*'"));
    }
    grants.extend(plan.topics_read().map(|topic| format!("read --topic {}", quoted(topic))));
    grants.extend(plan.topics_written().map(|topic| format!("write describe-configs --topic {}", quoted(topic))));
    let commands: String = grants.iter().map(|grant| format!("\n  flowstone acl allow {user} {grant}")).collect();
    let who = if principal == "User:ANONYMOUS" { "everyone who has not logged in" } else { "the user" };
    error.reworded(format!(
        "{error}\nIn all, app `{app}` needs:{commands}\nThat lets {who} read, change and delete every topic whose name \
         begins with `{app}.`, also one that is not the app's."
    ))
}
