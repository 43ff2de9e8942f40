"""Level `rendering`: Helm accepts good values, and refuses bad ones with their reason."""

from .workspace import CHART, Json, Workspace, expect, expect_in

SECURE: Json = {"image": "flowstone", "tlsSecret": "tls", "adminSecret": "admin"}
NO_SECRETS: Json = {"tlsSecret": "", "adminSecret": ""}
BALANCER: Json = {"type": "LoadBalancer", "domain": "example.com", "sourceRanges": ["192.0.2.0/24"]}
NODE_PORT: Json = {"type": "NodePort", "domain": "example.com", "nodePort": 30090}
ENABLED: Json = {"enabled": True}
CONSOLE: Json = ENABLED | {"urls": ["https://example.com/flowstone"]}
BUCKET: Json = {"url": "s3://backups/logs", "endpoint": "https://s3.example.com", "credentialsSecret": "bucket"}
IDENTITY: Json = {"url": "gs://backups", "platformIdentity": True, "serviceAccountAnnotations": {"example.com/a": "b"}}
LOGIN: Json = {"user": "copier", "password_file": "/etc/flowstone/secrets/copier/password"}
INWARD: Json = {"topics": [".*"], "from": {"kafka": "kafka.example.com:9092"}, "to": LOGIN}
OUTWARD: Json = {"topics": ["a"], "to": {"server": "centre.example.com:7070"}, "topic": {"retention.ms": 1000000}}
APART: Json = {"topologyKey": "example.com/shelf", "labelSelector": {"matchLabels": {"app": "database"}}}


def copier(file: Json, **values: object) -> Json:
    """Returns the values of the copier `standby`."""
    return {"copiers": {"standby": {"file": file, "secrets": ["copier"], **values}}}


GOOD: dict[str, Json] = {
    "default": SECURE,
    "trial": {"image": "flowstone", "insecure": True, "replicas": 1, "prometheus": ENABLED, "http": ENABLED},
    "node-ports": SECURE | {"outside": NODE_PORT, "networkPolicy": {"enabled": False}, "oneBrokerPerNode": False},
    "archive-volume": {"image": "flowstone", "insecure": True, "archive": {"claim": "backups"}},
    "archive-identity": SECURE | {"archive": IDENTITY},
    "edge": {"image": "flowstone", "insecure": True} | copier(OUTWARD, replicas=0, secrets=[]),
    "everything": SECURE
    | copier(INWARD, replicas=2, resources={"limits": {"memory": "1Gi"}})
    | {
        "replicas": 5,
        "voters": 5,
        # What YAML makes of `off`.
        "autopilot": False,
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [APART]}},
        "brokerLabels": {"example.com/broker-label": "a"},
        "brokerAnnotations": {"example.com/broker-note": "b"},
        "stopWaitSeconds": 60,
        "imagePullSecrets": ["registry"],
        "clientCaSecret": "clients",
        "storageClass": "fast",
        "rackLabel": "topology.kubernetes.io/zone",
        "config": {"limits.partitions": 1000000, "storage.busy_poll": False, "tls.principal": "dns"},
        "outside": BALANCER | {"grpc": True, "annotations": {"example.com/internal": "true"}},
        "http": CONSOLE,
        "archive": BUCKET | {"virtualHosted": True, "kmsKey": "alias/backups"},
        "prometheus": {"enabled": True, "loginSecret": "prometheus", "labels": {"release": "prometheus"}},
        "networkPolicy": {"clients": [{"namespaceSelector": {"matchLabels": {"team": "billing"}}}]},
        "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
        "nodeSelector": {"pool": "logs"},
        "tolerations": [{"key": "logs", "operator": "Exists"}],
        "priorityClassName": "high",
        "podLabels": {"team": "platform"},
        "podAnnotations": {"example.com/owner": "platform"},
        "extraEnv": [{"name": "NO_PROXY", "value": "example.com"}],
        "extraVolumes": [{"name": "oidc", "configMap": {"name": "oidc"}}],
        "extraVolumeMounts": [{"name": "oidc", "mountPath": "/etc/oidc"}],
    },
}

# Changes to SECURE, each with a part of its refusal.
BAD: list[tuple[Json, str]] = [
    ({"image": ""}, "no image is published"),
    ({"replicaCount": 5}, "replicaCount"),
    ({"replicas": 0}, "replicas"),
    ({"replicas": 2}, "a majority of two"),
    ({"volumeSize": "100"}, "volumeSize"),
    ({"tlsSecret": ""}, "are required"),
    ({"adminSecret": ""}, "are required"),
    ({"insecure": "false"}, "insecure"),
    ({"insecure": True}, "would protect nothing"),
    (NO_SECRETS | {"insecure": True, "outside": BALANCER}, "anybody outside"),
    ({"prometheus": {"enabled": True}}, "metrics need a login"),
    ({"prometheus": {"enabled": True, "loginSecret": "admin"}}, "a user of its own"),
    ({"podSecurityContext": {"runAsNonRoot": False}}, "needs no root"),
    ({"outside": BALANCER | {"domain": ""}}, "`outside.domain` is not set"),
    ({"outside": {"domain": "example.com"}}, "no effect without"),
    ({"outside": BALANCER | {"sourceRanges": []}}, "name the networks"),
    ({"outside": NODE_PORT | {"grpc": True}}, "need `outside.type=LoadBalancer`"),
    ({"outside": NODE_PORT | {"nodePort": None}}, "need each other"),
    ({"outside": BALANCER | {"nodePort": 30090}}, "need each other"),
    ({"http": CONSOLE | {"enabled": False}}, "without `http.enabled`"),
    ({"http": CONSOLE | {"urls": ["example.com"]}}, "urls"),
    (NO_SECRETS | {"insecure": True, "http": CONSOLE}, "every visitor"),
    ({"archive": BUCKET | {"claim": "backups"}}, "one archive"),
    ({"archive": BUCKET | {"credentialsSecret": ""}}, "needs keys"),
    ({"archive": BUCKET | {"platformIdentity": True}}, "needs keys"),
    ({"archive": BUCKET | {"url": ""}}, "without `archive.url`"),
    ({"archive": BUCKET | {"url": "/backups"}}, "url"),
    ({"archive": IDENTITY | {"kmsKey": "alias/backups"}}, "begins with s3://"),
    ({"archive": {"virtualHosted": True}}, "begins with s3://"),
    ({"copiers": {"Stand_by": {"file": INWARD}}}, "Stand_by"),
    (copier({"from": INWARD["from"]}), "topics"),
    (copier(INWARD | {"from": LOGIN}), "into itself"),
    (copier(INWARD | {"to": {}}), "needs a login"),
    (copier(OUTWARD), "needs a login"),
    (copier(INWARD | {"to": {"user": "copier", "password": "a"}}), "is a ConfigMap"),
    (copier(INWARD, secrets=[]), "of the Secret copier"),
    (copier(INWARD, secrets=["copier", "tls"]), "pose as a broker"),
    ({"config": {"archive.url": "/backups"}}, "the values of `archive`"),
    ({"config": {"limits": {"partitions": 5}}}, "not a whole key"),
    ({"config": {"security.insecure": True}}, "the chart sets"),
    ({"config": {"cluster.seeds": "other:7071"}}, "the chart sets"),
    ({"extraEnv": [{"name": "FLOWSTONE_TLS__PEERS", "value": "optional"}]}, "in `config`"),
    ({"podLabels": {"app.kubernetes.io/component": "log"}}, "finds its pods"),
    ({"brokerLabels": {"app.kubernetes.io/name": "log"}}, "finds its pods"),
    ({"voters": 5}, "fewer brokers"),
    ({"voters": 4, "replicas": 5}, "voters"),
    ({"autopilot": "auto"}, "autopilot"),
    ({"config": {"autopilot.mode": "on"}}, "the value `autopilot`"),
    ({"affinity": {"nodeAfinity": {}}}, "nodeAfinity"),
]


def check(workspace: Workspace) -> None:
    def template(values: Json, release: str = "flowstone") -> list[str]:
        return ["helm", "template", release, CHART, *workspace.values(values)]

    for name, values in GOOD.items():
        workspace.run(["helm", "lint", "--strict", CHART, *workspace.values(values)])
        # Random or time-dependent output would restart the brokers at each upgrade.
        expect(workspace.run(template(values)) == workspace.run(template(values)), f"`{name}` renders in two ways")
    # The HTTP port is off by default, also with the values of a chart that did not know it.
    for values in [
        SECURE,
        SECURE | {"http": None, "archive": None, "copiers": None},
        SECURE | dict.fromkeys(["voters", "autopilot", "affinity", "brokerLabels", "stopWaitSeconds", "updatePartition"]),
        SECURE | {"copiers": {"a": None}},
    ]:
        rendered = workspace.run(template(values))
        expect("7073" not in rendered, "the HTTP port is open without `http.enabled`")
        expect("FLOWSTONE_ARCHIVE__" not in rendered, "the brokers have an archive without `archive`")
        expect("Deployment" not in rendered, "a copier runs without `copiers`")
        expect("flowstone-autopilot" not in rendered, "a Job sets the autopilot's mode without `autopilot`")
        for part in ("terminationGracePeriodSeconds: 345", "partition: 0", "successThreshold: 3"):
            expect_in(part, rendered)
    expect("preStop" not in workspace.run(template(SECURE | {"stopWaitSeconds": 0})), "a wait of 0 asks the cluster")
    check_broker_values(workspace.run(template(GOOD["everything"])))
    for name, value in [
        ("everything", "alias/backups"),
        ("everything", "/etc/flowstone/archive/credentials"),
        ("archive-identity", "platform"),
        ("archive-volume", "/var/lib/flowstone-archive"),
    ]:
        expect_in(f'value: "{value}"', workspace.run(template(GOOD[name])))
    advertised = "https://example.com/flowstone,https://flowstone.default.svc:7073"
    expect_in(advertised, workspace.run(template(GOOD["everything"])))
    edge = workspace.run(template(GOOD["edge"]))
    for part in [
        "replicas: 0",
        '"retention.ms" = 1000000 }',
        '"kafka" = "flowstone-0.flowstone-brokers.default.svc:9092,',
    ]:
        expect_in(part, edge)
    for change, reason in BAD:
        expect_in(reason, workspace.refusal(template(SECURE | change)))
    expect_in("part of host names", workspace.refusal(template(SECURE, "a.b")))


def check_broker_values(rendered: str) -> None:
    """The values that are for the brokers reach them, and no other pod."""
    objects = rendered.split("\n---\n")
    [brokers] = [it for it in objects if "\nkind: StatefulSet\n" in it]
    for part in ("example.com/broker-label", "example.com/broker-note", "example.com/shelf"):
        expect([it for it in objects if part in it] == [brokers], f"{part} is not on the brokers alone")
    for part in ("team: platform", "kubernetes.io/hostname", "flowstone-4.flowstone-brokers.default.svc:7071"):
        expect_in(part, brokers)
    container = brokers.split("\n      containers:")[1]
    expect("mountPath: /etc/flowstone/admin" not in container, "a broker mounts the administrator's password")
    jobs = [it for it in objects if "\nkind: Job\n" in it]
    expect(not any("component: broker" in job for job in jobs), "the brokers' selectors match a Job's pod")
    expect_in('name: AUTOPILOT\n              value: "off"', "".join(jobs))
