//! Tests every route with every kind of principal: anonymous, without permissions, with exactly the needed ones, with
//! all but one of those, and the administrator.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_protocol::pb;
use flowstone_web::Web;
use serde_json::{Value, json};

use crate::support::contract::path_of;
use crate::support::{Answer, Api, Cluster, encoded};

/// Name of the topic, group, transactional id and user that the requests are about.
const NAME: &str = "guarded";

/// Method, path, body, the permissions needed, and the status with them. No request changes what a later one finds.
/// `&` joins permissions. A `*` marks a list that leaves out what a user may not see, instead of refusing.
/// `indexed`, `copy`, `dead` and `piped.pipe` are further topics, and `queue` is a queue.
/// A deleted topic and a deleted queue have the names of the living `guarded` and `queue`.
/// A status after `/` is that of a refusal, if it is not 403.
/// `role admin` is what no ACL gives. The cluster has no archive, so most of its routes end with 400.
const REQUESTS: &str = r#"
GET    topics/guarded/records           | | topic read | 200
POST   topics/guarded/records           | {"records":[{"value":"v"}]} | topic write | 200
POST   topics/guarded/value             | v | topic write | 200
GET    topics/guarded/value?partition=0&offset=0 | | topic read | 200
GET    topics/guarded/key?partition=0&offset=0   | | topic read | 200
GET    topics/guarded/offsets?at=end    | | topic describe | 200
GET    topics/guarded/placement         | | topic read | 200
GET    topics/guarded/placement?key=k   | | topic describe | 200
GET    subjects/guarded-value/example   | | topic describe | 404
GET    topics/indexed/keys/k            | | indexed read | 200
GET    topics/indexed/keys/k/history    | | indexed read | 200
POST   topics/indexed/keys/k            | {"records":[{"value":"v"}]} | indexed write & indexed read | 200
PUT    topics/indexed/keys/k            | v | indexed write & indexed read | 200
DELETE topics/indexed/keys/k?dry_run=true | | indexed write & indexed read | 200
POST   topics/indexed/keys/k/erase?dry_run=true | | indexed delete | 200
GET    topics/indexed/keys/k/erasure    | | indexed delete | 404
POST   sql                              | {"sql":"CREATE TABLE dead (a TEXT); SELECT a FROM dead"} | dead read | 200
GET    erasures                         | | indexed read | *
POST   erasures?dry_run=true            | {"topics":["indexed"],"keys":["k"]} | indexed delete & indexed read | 200
POST   erasures/status                  | {"topics":["indexed"],"keys":["k"]} | indexed delete | 404
GET    topics/indexed/index             | | indexed describe | 200
POST   topics/guarded/resend/preview    | {"to":"indexed","filter":"key = k"} | topic read & indexed write | 200
POST   topics/guarded/resend            | {"ticket":"TICKET"} | topic read & indexed write | 200
POST   groups/guarded/commit            | {"cursor":"CURSOR"} | group read & topic read | 200
GET    topics?match=guarded             | | topic describe | *
POST   topics                           | {"name":"guarded"} | topic create | 409
GET    topics/guarded                   | | topic describe | 200
GET    topics/guarded/clients           | | topic alter | 200
PATCH  topics/guarded?dry_run=true      | {"partitions":2} | topic alter | 200
PATCH  topics/guarded                   | {"set":{"retention.ms":"1d"},"accept_loss":true} | topic alter-configs | 200
DELETE topics/guarded?dry_run=true      | | topic delete | 200
POST   topics/guarded/acknowledge-loss  | | topic alter | 200
POST   topics/guarded/trim              | {"to":"0"} | topic delete | 200
POST   topics/guarded/trim?dry_run=true | {"to":"end"} | topic delete | 200
POST   topics/guarded/freeze?dry_run=true | | topic alter | 200
DELETE topics/guarded/freeze            | | topic alter | 200
GET    subjects?match=guarded           | | topic describe | *
GET    subjects?subject=guarded-key&subject=guarded | | topic describe | *
GET    mirrors?match=guarded            | | copy describe | *
GET    mirrors/guarded                  | | copy describe | 200/404
GET    pipes?match=piped                | | piped.pipe describe | *
GET    groups?match=guarded             | | group describe | *
GET    groups/guarded                   | | group describe | 200
DELETE groups/guarded?dry_run=true      | | group delete | 200
DELETE groups/guarded/members?member=x  | | group read | 404
DELETE groups/guarded/offsets/guarded   | | group delete & topic read | 200
POST   groups/guarded/reset             | {"to":"0","topics":["guarded"]} | group read & topic read | 200
POST   groups/guarded/reset?dry_run=true | {"to":"0"} | group read & topic read | 200
GET    queues?match=queue               | | queue describe | *
POST   queues?dry_run=true              | {"name":"queue","topics":["guarded"]} | queue alter-configs & topic read | 409
GET    queues/queue                     | | queue describe | 200
PATCH  queues/queue                     | {"set":{"flowstone.backoff.ms":"2s"}} | queue alter-configs & topic read | 200
PATCH  queues/queue?dry_run=true        | {"set":{"errors.deadletterqueue.topic.name":"dead"}} | queue alter-configs & topic read & dead write | 200
DELETE queues/queue?dry_run=true        | | queue delete | 200
POST   queues/queue/seek?force=true     | {"to":"end"} | queue read & topic read | 200
POST   queues/queue/pause?dry_run=true  | | queue alter-configs & topic read | 200
POST   queues/queue/resume              | | queue alter-configs & topic read | 200
POST   queues/queue/job                 | {"action":"drop","partition":0,"offset":0} | queue read & topic read | 404
POST   queues/queue/retry               | {} | queue read | 400
POST   queues/queue/take                | | queue read & topic read | 200
POST   queues/queue/settle              | {"jobs":[{"receipt":"RECEIPT","outcome":"renew"}]} | queue read & topic read | 409
GET    deleted/topics?topic=guarded     | | topic describe | *
POST   deleted/topics/guarded/undelete  | {} | topic read & topic create | 409
DELETE deleted/topics/guarded?id=00000000-0000-0000-0000-000000000001 | | topic delete | 404
GET    deleted/queues?queue=queue       | | queue describe | *
POST   deleted/queues/queue/undelete    | {} | queue read & queue alter-configs & topic read | 409
DELETE deleted/queues/queue?id=1        | | queue delete | 404
GET    transactions?match=guarded       | | transactional-id describe | *
GET    transactions/guarded             | | transactional-id describe | 200
POST   transactions/guarded/abort       | | cluster alter & transactional-id describe | 409
GET    brokers                          | | cluster describe | 200
DELETE brokers/1?dry_run=true           | | cluster alter | 400
POST   brokers/9/drain                  | | cluster alter | 404
DELETE brokers/1/drain                  | | cluster alter | 200
POST   brokers/1/replace                | {"with":2} | cluster alter | 400
POST   brokers/1/maintenance?dry_run=true | {"duration":"1h"} | cluster alter | 200
DELETE brokers/1/maintenance            | | cluster alter | 200
GET    autopilot                        | | cluster describe | 200
POST   autopilot/pause                  | | cluster alter | 200
DELETE autopilot/pause                  | | cluster alter | 200
DELETE topics/guarded/pins              | | cluster alter | 200
GET    moves                            | | cluster describe | 200
POST   moves?dry_run=true               | {"topic":"guarded","partition":0,"brokers":[1]} | cluster alter | 200
DELETE moves?all=true&dry_run=true      | | cluster alter | 200
DELETE moves/guarded/0                  | | cluster alter & topic describe | 400
POST   leaders                          | {"topic":"guarded","partition":0,"to":1} | cluster alter | 200
GET    cluster                          | | cluster describe | 200
GET    cluster/health                   | | cluster describe | 200
GET    cluster/replicas                 | | cluster describe | 200
POST   cluster/rebalance?dry_run=true   | | cluster alter | 200
GET    cluster/config                   | | cluster describe-configs | 200
PATCH  cluster/config?dry_run=true      | {"set":{"num.partitions":"2"}} | cluster alter-configs | 200
GET    cluster/upgrade                  | | cluster describe | 200
POST   cluster/upgrade/hold             | | cluster alter-configs | 200
DELETE cluster/upgrade/hold             | | cluster alter-configs | 200
POST   cluster/upgrade/finish           | | cluster alter | 200
POST   cluster/restore                  | {"cluster":"00000000-0000-0000-0000-000000000001"} | role admin | 400
POST   topics/guarded/restore           | {"as":"other"} | role admin | 400
GET    archive                          | | cluster describe | 200
POST   archive/enable                   | | role admin | 400
POST   archive/afresh                   | | role admin | 400
POST   archive/adopt?dry_run=true       | {"cluster":"00000000-0000-0000-0000-000000000001"} | role admin | 400
GET    backups                          | | cluster describe | 400
POST   backups                          | | cluster alter | 400
POST   backups/verify                   | | cluster alter | 400
DELETE holds/unknown                    | | role admin | 400
GET    history?span=latest              | | cluster describe | 200
GET    history?span=latest&brokers=true | | cluster describe | 200
GET    history?topic=guarded            | | topic describe | 200
GET    history?queue=queue              | | queue describe | 200
GET    history?group=guarded            | | group describe | 200
GET    users                            | | cluster describe | 200
POST   users                            | {"user":"guarded","no_password":true} | cluster alter | 409
PATCH  users/guarded                    | {"disabled":false} | cluster alter | 200
DELETE users/unknown                    | | cluster alter | 404
POST   users/guarded/password           | {"no_password":true} | cluster alter | 200
GET    roles                            | | cluster describe | 200
POST   roles/guarded/grant              | {"principals":["guarded"]} | cluster alter | 200
POST   roles/other/revoke               | {"principals":["unknown"]} | cluster alter | 404
GET    acls                             | | cluster describe | 200
POST   acls                             | {"acls":[{"principal":"guarded","operation":"create","resource":"cluster"}]} | cluster alter | 200
POST   acls/remove                      | {"acls":[{"principal":"guarded","operation":"alter","resource":"cluster"}]} | cluster alter | 200
GET    acls/test?principal=guarded&operation=alter&resource=cluster | | cluster describe | 200
GET    denials                          | | cluster describe | 200
GET    quotas                           | | cluster describe-configs | 200
PATCH  quotas/guarded                   | {"requests":5} | cluster alter-configs | 200
DELETE quotas/guarded                   | | cluster alter-configs | 200
GET    spaces                           | | cluster describe | *
POST   spaces?dry_run=true              | {"name":"other","prefix":"other."} | cluster alter | 200
GET    spaces/guarded                   | | cluster describe | 200/404
PATCH  spaces/guarded                   | {"limits":{"partitions":5}} | cluster alter | 200
DELETE spaces/guarded?dry_run=true      | | cluster alter | 200
"#;

struct Request {
    method: &'static str,
    path: &'static str,
    body: &'static str,
    needs: Vec<&'static str>,
    /// `None` for a list that leaves things out.
    status: Option<u16>,
    refusal: u16,
}

fn requests() -> impl Iterator<Item = Request> {
    REQUESTS.trim().lines().map(|line| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let (method, path) = cells[0].split_once(' ').expect("a method and a path");
        let (status, refusal) = cells[3].split_once('/').unwrap_or((cells[3], "403"));
        Request {
            method,
            path: path.trim(),
            body: cells[1],
            needs: cells[2].split(" & ").collect(),
            status: status.parse().ok(),
            refusal: refusal.parse().expect("a status"),
        }
    })
}

impl Request {
    async fn send(&self, api: &Api, [cursor, ticket, receipt]: [&str; 3]) -> Answer {
        let body = self.body.replace("CURSOR", cursor).replace("TICKET", ticket).replace("RECEIPT", receipt);
        api.send(self.method, self.path, body).await
    }

    #[track_caller]
    fn passes(&self, who: &str, answer: &Answer) {
        assert_eq!(answer.status, self.status.unwrap_or(200), "{who}: {answer:?}");
        assert!(self.status.is_some() || answer.json()["total"] == 1, "{who}: {answer:?}");
    }

    #[track_caller]
    fn is_refused(&self, who: &str, answer: &Answer) {
        match self.status {
            Some(_) => assert_eq!(answer.status, self.refusal, "{who}: {answer:?}"),
            None => assert_eq!(answer.ok()["total"], 0, "{who}: {answer:?}"),
        }
    }
}

/// Creates a user for each set of permissions, when it is first needed.
struct Users {
    admin: Api,
    anonymous: Api,
    known: BTreeMap<String, Api>,
}

impl Users {
    async fn with(&mut self, allowed: &[&str], denied: &[&str]) -> Api {
        let user = format!("may {allowed:?} but not {denied:?}");
        if !self.known.contains_key(&user) {
            let created = self.admin.post("users", json!({"user": user})).await.ok();
            let acl = |permission: &str, text: &str| {
                let (resource, operation) = text.split_once(' ').expect("a resource and an operation");
                let (resource, name) = match resource {
                    "cluster" => (resource, ""),
                    "indexed" | "copy" | "dead" | "piped.pipe" => ("topic", resource),
                    "queue" => ("group", resource),
                    _ => (resource, NAME),
                };
                json!({
                    "principal": user, "permission": permission, "operation": operation, "resource": resource,
                    "name": name,
                })
            };
            let acls = allowed.iter().map(|text| acl("allow", text)).chain(denied.iter().map(|text| acl("deny", text)));
            let acls: Vec<Value> = acls.collect();
            if !acls.is_empty() {
                self.admin.post("acls", json!({"acls": acls})).await.ok();
            }
            self.known.insert(user.clone(), self.anonymous.basic(&user, created["password"].as_str().expect("text")));
        }
        self.known[&user].clone()
    }
}

#[test]
fn every_route_has_a_request() {
    let tested: BTreeSet<_> = requests().map(|it| (it.method.to_owned(), path_of(it.path).expect("a route"))).collect();
    assert_eq!(tested, Web::routes().into_iter().map(|route| (route.method.to_string(), route.path)).collect());
}

#[tokio::test]
async fn every_route_needs_exactly_its_permissions() {
    const EVERYTHING: &[&str] = &[
        "topic all",
        "indexed all",
        "copy all",
        "dead all",
        "piped.pipe all",
        "group all",
        "queue all",
        "transactional-id all",
        "cluster all",
    ];
    let cluster = Cluster::start(&["-n", "3", "--secure"]);
    let (admin, anonymous) = (cluster.api(2), cluster.anonymous(2));
    admin.send_json("PATCH", "cluster/config", json!({"set": {"undelete.window": "1d"}})).await.ok();
    admin.post("topics", json!({"name": NAME, "partitions": 1})).await.ok();
    admin.delete("topics/guarded").await.ok();
    admin.post("topics", json!({"name": NAME, "partitions": 1})).await.ok();
    admin.post("users", json!({"user": NAME, "no_password": true})).await.ok();
    admin.post("spaces", json!({"name": NAME, "prefix": "team."})).await.ok();
    admin.post("topics/guarded/records", json!({"records": [{"key": "k", "value": "v"}]})).await.ok();
    let configs = json!({"flowstone.key.index": "true", "retention.ms": "-1"});
    admin.post("topics", json!({"name": "indexed", "partitions": 1, "configs": configs})).await.ok();
    admin.send("PUT", "topics/indexed/keys/k", "v").await.ok();
    admin.send("PUT", "topics/indexed/keys/erased", "v").await.ok();
    admin.send("POST", "topics/indexed/keys/erased/erase", "").await.ok();
    let client = cluster.client().await;
    let source = pb::MirrorSource { cluster_id: "other".into(), topic: "t".into(), topic_id: vec![1; 16].into() };
    let (mirror, name, source) = (NAME.into(), "copy".into(), Some(source));
    let copy = pb::CreateMirrorTopicRequest { mirror, name, source, partitions: 1, ..Default::default() };
    client.mirrors().copying().create_topic(copy).await.expect("a mirror topic");
    let schema = RegisterSchema::new("guarded-key", Source::new(Format::Avro, r#""long""#));
    client.schemas().register(schema).await.expect("a subject");
    let _producer = client.producer().transactional_id(NAME).build().await.expect("an id");
    let page = admin.get("topics/guarded/records").await.ok();
    let plan = admin.post("topics/guarded/resend/preview", json!({"to": "indexed"})).await.ok();
    admin.post("topics", json!({"name": "dead", "partitions": 1})).await.ok();
    let compacted = json!({"cleanup.policy": "compact"});
    admin.post("topics", json!({"name": "piped.pipe", "partitions": 1, "configs": compacted})).await.ok();
    admin.post("topics/piped.pipe/records", json!({"records": [{"key": "status", "value": "{}"}]})).await.ok();
    admin.post("queues", json!({"name": "queue", "topics": [NAME]})).await.ok();
    admin.delete("queues/queue").await.ok();
    admin.post("queues", json!({"name": "queue", "topics": [NAME]})).await.ok();
    let taken = admin.send("POST", "queues/queue/take?wait=20s", "").await.ok();
    let tokens = [&page["cursor"], &plan["ticket"], &taken["jobs"][0]["receipt"]].map(|it| it.as_str().expect("text"));

    let mut users = Users { admin: admin.clone(), anonymous: anonymous.clone(), known: BTreeMap::new() };
    for request in requests() {
        request.send(&anonymous, tokens).await.fails(401, "UNAUTHENTICATED");
        request.is_refused("no permission", &request.send(&users.with(&[], &[]).await, tokens).await);
        if request.needs == ["role admin"] {
            request.is_refused("every ACL", &request.send(&users.with(EVERYTHING, &[]).await, tokens).await);
        } else {
            for need in &request.needs {
                request.is_refused(need, &request.send(&users.with(EVERYTHING, &[need]).await, tokens).await);
            }
            request.passes("exact", &request.send(&users.with(&request.needs, &[]).await, tokens).await);
        }
        request.passes("admin", &request.send(&admin, tokens).await);
    }

    let reader = users.with(&["topic read"], &[]).await;
    let topic = reader.get("topics/guarded").await.ok();
    assert_eq!((&topic["allowed"], &topic["configs"]), (&json!(["read", "describe"]), &json!([])));
    let topics = reader.get("topics?internal=true").await.ok();
    assert_eq!((&topics["total"], &topics["allowed"]), (&json!(1), &json!([])));
    assert_eq!(topics["items"][0]["groups"], json!([]), "the user may not see the group");
    let groups = users.with(&["group describe"], &[]).await;
    assert_eq!(groups.get("groups/guarded").await.ok()["offsets"], json!([]), "the user may not see the topic");
    assert_eq!(groups.get("groups").await.ok()["items"][0]["topics"], json!([]));
    let queue = users.with(&["queue describe"], &[]).await.get("queues/queue").await.ok();
    assert_eq!((&queue["queue"]["allowed"], &queue["queue"]["configs"]), (&json!(["describe"]), &json!([])));
    assert_eq!(queue["partitions"], json!([]), "the user may not see the topic");
    assert_eq!(admin.get("topics/__audit").await.ok()["allowed"], json!(["read", "describe", "describe-configs"]));

    let operator = users.with(&["cluster alter"], &[]).await;
    let myself = format!("may {:?} but not []", ["cluster alter"]);
    operator.post("roles/admin/grant", json!({"principals": [myself]})).await.fails(403, "PERMISSION_DENIED");
    operator.post("users/admin/password", json!({})).await.fails(403, "PERMISSION_DENIED");
    assert_eq!(admin.get(&format!("users?match={}", encoded(&myself))).await.ok()["items"][0]["roles"], json!([]));
}
