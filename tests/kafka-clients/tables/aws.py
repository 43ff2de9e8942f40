"""Signed requests and vended credentials, against stand-ins for the catalogs and for S3."""

from harness import Context, check, expect, expect_equal, expect_in
from harness.cluster import Cluster
from harness.process import Process

from .support.aws import REGION, Catalog, Glue, Key, S3Tables, Store, Vending

TOKEN = "own/session+token="
OWN = Key("own", "own/secret+", TOKEN)
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_SESSION_TOKEN": "", "AWS_REGION": ""}
OWN_KEYS = NO_KEYS | {"AWS_ACCESS_KEY_ID": OWN.id, "AWS_SECRET_ACCESS_KEY": OWN.secret, "AWS_SESSION_TOKEN": TOKEN}


class Site[Kind: Catalog]:
    """A broker with the topic `orders`, and a catalog with its store."""

    def __init__(self, context: Context, kind: type[Kind], keys: dict[str, str]) -> None:
        self._context, self.keys = context, keys
        self.store = Store(context)
        self.store.keys[OWN.id] = OWN
        self.catalog = kind(context, self.store)
        self.cluster: Cluster = context.cluster(1)
        self.cluster.create_topic("orders", 1)
        self.produce()

    def produce(self) -> None:
        self.cluster.cli("produce", "orders", "-k", "=", input="ada=1\nbob=2\n")

    def start(self, verb: str, *arguments: object) -> Process:
        catalog = self.catalog
        flags = ["--lake", f"{catalog.url}/iceberg", "--warehouse", catalog.warehouse]
        if isinstance(catalog, Glue):
            flags += ["--catalog-sigv4", catalog.service, "--catalog-region", REGION]
            flags += ["--bucket-endpoint", self.store.url]
        return self._context.start(self.cluster.command("table", verb, "orders", *arguments, *flags), env={**self.keys})

    def commit(self, writer: Process, number: int) -> None:
        """Produces records, and waits for their commit, which is the writer's commit of this `number`."""
        self.produce()
        writer.wait_until("a commit", lambda: writer.errors().count("committed 2 rows") == number)

    def refuses(self, says: str, *flags: object) -> str:
        """Expects that a writer fails, and has created nothing. Returns what it has printed."""
        before = dict(self.catalog.namespaces), dict(self.catalog.tables), dict(self.store.objects)
        writer = self.start("run", "--once", *flags)
        expect(writer.wait() != 0, "the writer has succeeded")
        expect_in(says, writer.errors())
        expect_equal((self.catalog.namespaces, self.catalog.tables, self.store.objects), before, "what exists")
        return writer.errors()

    def expect_rows(self, count: int) -> None:
        expect_equal(self.catalog.tables["orders"].current_snapshot().summary["total-records"], str(count), "rows")
        self.start("verify").finish()


@check("tables/glue", default=False)
def glue_gets_signed_requests_and_a_location(context: Context) -> None:
    site = Site(context, Glue, OWN_KEYS | {"AWS_SECRET_ACCESS_KEY": "wrong"})
    expect(TOKEN not in site.refuses("The signature does not match"), "the session token was printed")
    site.keys = NO_KEYS
    site.refuses("AWS_ACCESS_KEY_ID")
    site.keys = OWN_KEYS
    site.refuses("add --location")
    site.refuses("NoSuchBucket", "--location", "s3://mistyped")

    site.start("run", "--once", "--location", "s3a://lake/tables/").finish()
    expect_equal(site.catalog.tables["orders"].location, "s3://lake/tables/orders", "the location")
    site.expect_rows(2)
    site.start("erase", "ada", "--yes").finish()

    site.catalog.namespaces["flowstone"]["location"] = "s3://lake/database"
    site.start("run", "--once", "--table", "second").finish()
    expect_equal(site.catalog.tables["second"].location, "s3://lake/database/second", "the location")


@check("tables/s3-tables", default=False)
def table_bucket_is_written_without_listing_or_deleting(context: Context) -> None:
    site = Site(context, S3Tables, OWN_KEYS)
    site.refuses("replace `shop-orders` with --table", "--table", "shop-orders")
    site.refuses("leave out --location", "--location", "s3://lake")

    # More commits than snapshots are kept, so that a sweep is due.
    site.start("run", "--once").finish()
    writer = site.start("run", "--commit-every", "100ms", "--keep-snapshots", "0s")
    for number in range(1, 19):
        site.commit(writer, number)
    expect_equal(writer.stop(), 0, "the writer's status")
    site.expect_rows(38)

    erasure = site.start("erase", "ada", "--yes")
    expect(erasure.wait() != 0, "an erasure that can delete no file has succeeded")
    expect_in("only the catalog", erasure.errors())
    expect_equal(site.store.refusals, [], "refused requests")


@check("tables/vended", default=False)
def vended_keys_are_renewed_before_they_expire(context: Context) -> None:
    site = Site(context, Vending, NO_KEYS)
    site.catalog.can_vend = False
    site.refuses("no credentials are available")
    site.catalog.can_vend = True

    writer, commits = site.start("run", "--commit-every", "200ms"), 1
    writer.wait_for_text("committed 2 rows")

    def commit() -> None:
        nonlocal commits
        commits += 1
        site.commit(writer, commits)

    # The first key was for the staged table. With the fifth, the writer has outlived its own first one.
    while len(site.store.used_keys) < 5:
        commit()
    expect_equal(site.store.refusals, [], "refused requests")

    # Keys that are revoked early are replaced too.
    for key in site.store.keys.values():
        key.secret += "-revoked" * (key is not OWN)
    commit()
    expect_equal(writer.stop(), 0, "the writer's status")
    expect("warning" not in writer.errors(), writer.errors())
    site.expect_rows(2 * commits)

    # Keys of one's own take precedence, and the catalog still says where the store is.
    site.keys = OWN_KEYS
    site.start("verify", "--vended-credentials").finish()
    expect(OWN.id not in site.store.used_keys, "the own key was used")
    site.catalog.can_vend = False
    site.start("verify").finish()
