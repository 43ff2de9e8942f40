//! Reads users, roles, quotas and spaces. A broker sends these lists whole or refuses them, except for that of spaces.

use flowstone_client::spaces::Limit;
use flowstone_client::{Admin, Spaces};
use flowstone_protocol::pb;

use crate::calls::{Known, why};
use crate::facts::{Facts, Value};

pub(super) async fn users(admin: &Admin) -> Known<Facts> {
    let mut facts = Facts::default();
    for user in principals(admin).await?.iter().filter(|listed| listed.principal.starts_with("User:")) {
        facts.set(&[&user.principal], Value::Present);
        if user.disabled {
            facts.set(&[&user.principal, "disabled"], Value::Present);
        }
        if !user.keys.is_empty() {
            let mark = user.password_mark.ok_or("the broker has sent a user without the mark of its password")?;
            facts.set(&[&user.principal, "password"], Value::Password(mark));
        }
    }
    Ok(facts)
}

pub(super) async fn roles(admin: &Admin) -> Known<Facts> {
    let mut facts = Facts::default();
    for member in principals(admin).await? {
        for role in &member.roles {
            facts.set(&[&member.principal, &format!("Role:{role}")], Value::Present);
        }
    }
    Ok(facts)
}

pub(super) async fn quotas(admin: &Admin) -> Known<Facts> {
    let mut facts = Facts::default();
    for quota in admin.call_controller(&pb::ListQuotasRequest { every_key: true }).await.map_err(why)?.quotas {
        facts.text(&[&quota.entity, &quota.key], quota.value());
    }
    Ok(facts)
}

pub(super) async fn spaces(spaces: &Spaces) -> Known<Facts> {
    let mut facts = Facts::default();
    let listed = spaces.list_without_use().await.map_err(why)?;
    if !listed.is_complete {
        facts.gap(&[], "the login sees only the spaces that it owns; it needs `describe` on the cluster");
    }
    for space in listed.spaces.iter().map(|described| &described.space) {
        let name = space.name.as_str();
        facts.set(&[name], Value::Present);
        facts.text(&[name, "prefix"], Vec::from_iter(space.prefixes()).join(" "));
        if let Some(owner) = &space.owner {
            facts.text(&[name, "owner"], owner);
        }
        for limit in Limit::ALL {
            if let Some(value) = space.limits.get(*limit) {
                facts.text(&[name, limit.as_str()], value);
            }
        }
        for rule in &space.rules {
            facts.set(&[name, rule.as_str()], Value::Present);
        }
    }
    Ok(facts)
}

async fn principals(admin: &Admin) -> Known<Vec<pb::PrincipalDescription>> {
    Ok(admin.call_controller(&pb::ListPrincipalsRequest {}).await.map_err(why)?.principals)
}
