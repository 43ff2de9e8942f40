//! Queues on a standby.

use flowstone_client::admin::{AlterQueue, NewQueue, QueuePosition, SeekQueue};
use flowstone_client::queue::Outcome as JobOutcome;
use flowstone_mirror::task::{queue_warnings, reversals};
use flowstone_protocol::pb;

use super::*;

const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";
const DAY: Duration = Duration::from_secs(24 * 3600);

async fn take(client: &Client, queue: &str, count: usize) -> Vec<flowstone_client::queue::TakenJob> {
    client.queue(queue).take(count, PATIENCE).await.unwrap().jobs
}

/// Takes as many jobs as there are `outcomes`, and settles them in that order.
async fn work(client: &Client, queue: &str, outcomes: &[JobOutcome]) {
    for outcome in outcomes {
        let receipt = take(client, queue, 1).await[0].receipt;
        client.queue(queue).settle(&[(receipt, outcome.clone())]).await.unwrap();
    }
}

/// Returns `next` and the open jobs of each partition, and the number of pages.
async fn progress(client: &Client, queue: &str) -> (Vec<(i64, Vec<pb::StoredJob>)>, usize) {
    let (mut all, mut pages, mut from) = (Vec::new(), 0, None);
    while pages == 0 || from.is_some() {
        let request = pb::GetQueueProgressRequest { name: queue.to_owned(), from };
        let page = client.mirrors().copying().queue_progress(request).await.unwrap();
        assert_eq!(page.partitions.iter().find_map(|it| it.error.as_ref()), None);
        all.extend(page.partitions.into_iter().map(|it| (it.next, it.jobs)));
        (from, pages) = (page.more, pages + 1);
    }
    (all, pages)
}

/// Waits for a round, and checks that both clusters have exactly the queues `names`, equal in all respects.
async fn assert_equal(from: &Client, to: &Client, names: &[&str]) {
    sync(to).await;
    let mut sides = Vec::new();
    for client in [from, to] {
        let (listed, mut queues) = (client.admin().list_queues(false).await.unwrap(), Vec::new());
        assert_eq!(Vec::from_iter(listed.iter().map(|it| it.queue.name.as_str())), names);
        for queue in listed.into_iter().map(|it| it.queue) {
            let topics = Vec::from_iter(queue.topics.into_iter().map(|topic| topic.name));
            queues.push((topics, queue.configs, progress(client, &queue.name).await.0));
        }
        sides.push(queues);
    }
    assert_eq!(sides[0], sides[1]);
}

async fn problem(to: &Client, text: &str) -> Mirror {
    described(to, text, |mirror| mirror.problems.iter().any(|problem| problem.contains(text))).await
}

async fn assert_not_promoted(file: &MirrorFile, text: &str) {
    let impatient = Settings { promote_patience: Duration::ZERO, ..quick() };
    until(text, async || match finish(file, impatient.clone(), all()).await {
        Outcome::NotPromoted(why) if why.contains(text) => Ok(()),
        Outcome::NotPromoted(why) => Err(why),
        other => panic!("{other:?}"),
    })
    .await;
}

async fn letters_written(client: &Client, queue: &str) {
    until("no dying job", async || {
        let mut jobs = progress(client, queue).await.0.into_iter().flat_map(|(_, jobs)| jobs);
        jobs.find(|job| job.state() == pb::OpenJobState::Dying).map_or(Ok(()), |job| Err(format!("{job:?}")))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_continues_exactly_after_a_promotion_and_after_the_failback() {
    use JobOutcome::{Accept, Reject, ReleaseAfter};
    // A leader that moves back while it writes the dead letter would have it written twice.
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(2, &[("cluster.preferred_leaders", "false")]));
    let (a, b, topics) = (client(&first).await, client(&second).await, ["t", "dead"].map(String::from));
    for topic in &topics {
        a.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&a, "t", 0, &["waits", "done", "dead", "due", "fails"]).await.unwrap();
    for name in ["gone", "q"] {
        a.admin().create_queue(NewQueue::new(name).topic("t").config(DEAD_LETTERS, "dead")).await.unwrap();
    }
    work(&a, "q", &[ReleaseAfter(DAY), Accept, Reject("early".into())]).await;
    letters_written(&a, "q").await;
    let forth = file(&first, &second, "");
    let mut back = file(&second, &first, "");
    back.everything = true;
    let copier = run(&forth);
    a.mirrors().freeze(&topics, false).await.unwrap();
    work(&a, "q", &[Reject("late".into())]).await;
    assert_equal(&a, &b, &["gone", "q"]).await;
    second.hand_over("t", 0, 2).await;

    let running = take(&a, "q", 1).await[0].receipt;
    assert_not_promoted(&forth, "queue q has 1 locked job").await;
    let worker = a.queue("q").start().await.unwrap();
    assert_not_promoted(&forth, "queue q has workers and unfinished jobs").await;
    worker.close(PATIENCE).await.unwrap();
    a.queue("q").settle(&[(running, ReleaseAfter(Duration::ZERO))]).await.unwrap();
    assert!(matches!(finish(&forth, quick(), all()).await, Outcome::Promoted { moved, .. } if moved.is_empty()));
    drop(copier);

    letters_written(&b, "q").await;
    assert_eq!(records(&b, "dead", 0).await, [(0, "dead".to_owned()), (1, "due".to_owned())]);
    let jobs = take(&b, "q", 9).await;
    assert_eq!(Vec::from_iter(jobs.iter().map(|job| (job.receipt.offset(), job.deliveries))), [(4, 2)]);
    b.queue("q").settle(&[(jobs[0].receipt, Accept)]).await.unwrap();
    let waiting = progress(&a, "q").await.0.remove(0).1.remove(0);
    assert_eq!(progress(&b, "q").await.0, [(5, vec![waiting])]);

    b.admin().delete_queue("gone", true).await.unwrap();
    send(&b, "t", 0, &["done later", "new"]).await.unwrap();
    work(&b, "q", &[Accept]).await;
    for reversal in reversals(&back, &a).await.unwrap() {
        reversal.apply(&a).await.unwrap();
    }
    let _copier = run(&back);
    assert_equal(&b, &a, &["q"]).await;
    a.mirrors().end("m", &topics, false).await.unwrap();
    assert_eq!(Vec::from_iter(take(&a, "q", 9).await.iter().map(|job| job.receipt.offset())), [6]);
    assert_eq!(records(&a, "dead", 0).await, [(0, "dead".to_owned()), (1, "due".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn promoted_queue_is_still_paused_and_retries_no_letter_twice() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    for topic in ["t", "dead"] {
        from.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&from, "t", 0, &["retried", "dead"]).await.unwrap();
    from.admin().create_queue(NewQueue::new("q").topic("t").config(DEAD_LETTERS, "dead")).await.unwrap();
    work(&from, "q", &[JobOutcome::Reject("first".into()), JobOutcome::Reject("second".into())]).await;
    letters_written(&from, "q").await;
    let file = file(&source, &destination, "");
    let copier = run(&file);
    assert_equal(&from, &to, &["q"]).await;
    drop(copier);

    // Afterwards the same jobs are finished as before.
    let retry = |offsets| pb::RetryDeadLettersRequest { name: "q".into(), offsets, ..Default::default() };
    from.admin().call_controller(&retry(vec![0])).await.unwrap();
    work(&from, "q", &[JobOutcome::Accept]).await;
    from.admin().alter_queue(AlterQueue::new("q").paused(true)).await.unwrap();
    let refusal = to.admin().call_controller(&retry(vec![1])).await.unwrap_err();
    assert!(refusal.message().contains("follows mirror"), "{refusal}");
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));

    assert!(to.admin().describe_queue("q", 0).await.unwrap().queue.is_paused);
    let letters = to.admin().call_controller(&retry(vec![0, 1])).await.unwrap().letters;
    let outcomes = Vec::from_iter(letters.iter().map(pb::RetriedLetter::outcome));
    assert_eq!(outcomes, [pb::LetterOutcome::RetriedBefore, pb::LetterOutcome::Retried]);
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_follows_each_change_of_a_queue_but_not_past_missing_letters_or_outputs() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let (admin, queue) = (from.admin(), NewQueue::new("q").topic("t"));
    for topic in ["t", "u", "dead"] {
        admin.create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&from, "t", 0, &["a", "b", "c"]).await.unwrap();
    admin.create_queue(queue.clone().topic("u")).await.unwrap();
    let mut file = file(&source, &destination, "");
    file.everything = true;
    let copier = run(&file);
    work(&from, "q", &[JobOutcome::ReleaseAfter(DAY), JobOutcome::Accept]).await;
    assert_equal(&from, &to, &["q"]).await;
    // The lowest unfinished offset stays the same.
    admin.seek_queue(SeekQueue::new("q").to(None, None, QueuePosition::Start).force(true)).await.unwrap();
    let change = || AlterQueue::new("q");
    let settings = change().set("share.delivery.count.limit", "9").unset("flowstone.backoff.ms");
    for change in [settings, change().remove_topic("u"), change().remove_topic("t"), change().add_topic("t")] {
        admin.alter_queue(change).await.unwrap();
        assert_equal(&from, &to, &["q"]).await;
    }
    work(&to, "q", &[JobOutcome::Accept]).await;
    problem(&to, "queue q has had workers at the destination").await;
    admin.delete_queue("q", true).await.unwrap();
    admin.create_queue(queue.clone().config("flowstone.order", "key")).await.unwrap();
    assert_equal(&from, &to, &["q"]).await;
    admin.delete_queue("q", true).await.unwrap();
    assert_equal(&from, &to, &[]).await;

    drop(copier);
    file.everything = false;
    let copier = run(&file);
    to.admin().create_queue(NewQueue::new("own").topic("t")).await.unwrap();
    admin.create_queue(queue.config(DEAD_LETTERS, "dead")).await.unwrap();
    sync(&to).await;
    let mut producer = from.producer().transactional_id("slow").build().await.unwrap();
    let open = producer.begin().await.unwrap();
    open.send(Record::to("dead").value("holds the letter back")).await.unwrap().await.unwrap();
    work(&from, "q", &[JobOutcome::Reject(String::new())]).await;
    letters_written(&from, "q").await;
    let now = Some(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64);
    described(&to, "a round of `u`", |mirror| mirror.topics[2].synced_at_ms > now).await;
    assert!(problem(&to, "may lack its dead letters in topic dead").await.topics[1].synced_at_ms < now);
    assert_eq!(progress(&to, "q").await.0, [(0, Vec::new())]);
    open.abort().await.unwrap();
    to.admin().delete_queue("own", false).await.expect("the copier has kept it");
    assert_equal(&from, &to, &["q"]).await;

    drop(copier);
    let open = producer.begin().await.unwrap();
    open.send(Record::to("u").value("holds the output back")).await.unwrap().await.unwrap();
    send(&from, "u", 0, &["output"]).await.unwrap();
    work(&from, "q", &[JobOutcome::Accept]).await;
    file.everything = true;
    let _copier = run(&file);
    problem(&to, "what its workers have written to topic u").await;
    assert_eq!(progress(&to, "q").await.0, [(1, Vec::new())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_outlasts_removals_at_the_source_unless_the_file_asks_for_everything() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let from = client(&source).await;
    let to = client(&destination).await;
    for topic in ["t", "u"] {
        from.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&from, "t", 0, &["done", "open"]).await.unwrap();
    from.admin().create_queue(NewQueue::new("q").topic("t").topic("u")).await.unwrap();
    work(&from, "q", &[JobOutcome::Accept]).await;
    let file = file(&source, &destination, "");
    let _copier = run(&file);
    assert_equal(&from, &to, &["q"]).await;
    let copied = progress(&to, "q").await;

    from.admin().alter_queue(AlterQueue::new("q").remove_topic("t")).await.unwrap();
    problem(&to, "queue q no longer reads t at the source").await;
    sync(&to).await;
    from.admin().delete_queue("q", true).await.unwrap();
    problem(&to, "queue q was deleted at the source, and its copy stays").await;
    sync(&to).await;
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));
    assert_eq!(progress(&to, "q").await, copied);
}

#[tokio::test(flavor = "multi_thread")]
async fn megabytes_of_due_letters_are_copied_in_pages_and_wait_for_the_promotion() {
    const JOBS: usize = 4_500;
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    // Only the destination could write the letters.
    to.admin().create_topic(NewTopic::new("dc.dead")).await.unwrap();
    from.admin().create_queue(NewQueue::new("q").topic("t").config(DEAD_LETTERS, "dead")).await.unwrap();
    send(&from, "t", 0, &["job"].repeat(JOBS)).await.unwrap();
    let mut left = JOBS;
    while left > 0 {
        let receipts = take(&from, "q", 500).await.into_iter().map(|job| job.receipt);
        let rejected = Vec::from_iter(receipts.map(|it| (it, JobOutcome::Reject(format!("{:256}", it.offset())))));
        left -= from.queue("q").settle(&rejected).await.unwrap().len();
    }
    let copier = run(&file(&source, &destination, "prefix = 'dc.'"));
    sync(&to).await;
    problem(&to, "queue q is copied without its dead letters").await;
    drop(copier);
    let (copied, pages) = progress(&to, "dc.q").await;
    assert!(pages == 2 && copied[0].1.len() == JOBS && copied == progress(&from, "q").await.0);
    to.mirrors().end("m", &["dc.t".to_owned()], false).await.unwrap();
    letters_written(&to, "dc.q").await;
    assert_eq!(records(&to, "dc.dead", 0).await.len(), JOBS);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_queue_stays_while_a_permission_hides_it() {
    use flowstone_protocol::pb::AclOperation::{Describe, DescribeConfigs, Read};
    use flowstone_protocol::pb::ResourceType::{Group, Topic};
    use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};
    let settings = [("cluster.internal_partitions", "2"), ("listen.kafka", "127.0.0.1:0")];
    let (source, destination) = tokio::join!(Secured::start(&settings), cluster(1, &[]));
    let (from, to) = (super::logins::admin(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t")).await.unwrap();
    from.admin().create_queue(NewQueue::new("q").topic("t")).await.unwrap();
    std::fs::write(source.dir.path().join("password"), PASSWORD).unwrap();
    let needed =
        [(Read, Topic, "t"), (DescribeConfigs, Topic, "t"), (Describe, Group, "q"), (DescribeConfigs, Group, "q")];
    for (user, rights) in [("sees", &needed[..]), ("blind", &needed[..2])] {
        source.create_user(user, &[]).await;
        source
            .add_acls(rights.iter().map(|&(operation, kind, name)| allow(user, operation, kind, name)).collect())
            .await;
        let text = format!(
            "name = 'm'\ntopics = '.*'\ngroups = '.*'\nto.server = '{}'\n\
             from = {{ kafka = '{}', ca = 'tls.ca', user = '{user}', password_file = 'password' }}",
            servers(&destination),
            source.broker.kafka_addrs[0]
        );
        let file = MirrorFile::parse(&text, &source.dir.path().join("m.toml")).unwrap();
        let _copier = run(&file);
        assert_equal(&from, &to, &["q"]).await;
        let warnings = queue_warnings(&file, &to, PATIENCE).await;
        let is_hidden = Vec::from_iter(warnings.iter().map(|text| text.contains("cannot read queue q")));
        assert_eq!(is_hidden, Vec::from_iter((user == "blind").then_some(true)), "{warnings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn promoted_queue_starts_at_the_lowest_unfinished_offset_with_its_settings() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    for topic in ["t", "dead"] {
        from.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&from, "t", 0, &["a", "b", "c", "d"]).await.unwrap();
    let queue = NewQueue::new("q").topic("t").config("flowstone.order", "key");
    from.admin().create_queue(queue.config("errors.deadletterqueue.topic.name", "dead")).await.unwrap();
    // The copier reaches only Kafka's port, since another cluster answers at `from.server`.
    let lines = format!("prefix = 'dc.'\nerasures = false\nfrom.server = '{}'", servers(&destination));
    let (file, cause) = (file(&source, &destination, &lines), "the source's client ports have failed");
    let _copier = run(&file);
    sync(&to).await;
    problem(&to, &format!("queue q: only settings and the lowest unfinished offsets are copied, because {cause}"))
        .await;
    assert!(queue_warnings(&file, &to, PATIENCE).await[0].contains(cause));

    // The destination has the name of this one already.
    to.admin().create_queue(NewQueue::new("dc.own").topic("dc.t")).await.unwrap();
    from.admin()
        .create_queue(NewQueue::new("own").topic("t").config("share.auto.offset.reset", "latest"))
        .await
        .unwrap();
    let jobs = take(&from, "q", 4).await;
    let accepted = [0, 2].map(|index| (jobs[index].receipt, JobOutcome::Accept));
    from.queue("q").settle(&accepted).await.unwrap();
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));

    let copied = to.admin().describe_queue("dc.q", 0).await.unwrap().queue;
    assert_eq!((copied.is_ordered, copied.dead_letter_topic.as_deref()), (true, Some("dc.dead")));
    for (queue, expected) in [("dc.q", &[1, 2, 3][..]), ("dc.own", &[0, 1, 2, 3])] {
        assert_eq!(Vec::from_iter(take(&to, queue, 4).await.iter().map(|job| job.receipt.offset())), expected);
    }
}
