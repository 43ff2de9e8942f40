"""A bucket with Object Lock, versions and a KMS key. Sweeps work, and deleting all files loses nothing."""

import re

from archive.support.bucket import Bucket, archiving, lose_all_disks
from harness import Context, check, expect, expect_equal, expect_in, numbered, wait_for

LOCK = """<ObjectLockConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
<ObjectLockEnabled>Enabled</ObjectLockEnabled>
<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>
</ObjectLockConfiguration>"""
OLD_VERSIONS = """<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>
<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>
<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>
</Rule></LifecycleConfiguration>"""


@check("archive/locked", default=False)
def locked(context: Context) -> str:
    bucket = Bucket(context)
    bucket.name = "locked"
    bucket.request("PUT", "", "--header", "x-amz-bucket-object-lock-enabled: true")
    bucket.request("PUT", "?object-lock=", "--data-binary", LOCK)
    bucket.request("PUT", "?lifecycle=", "--data-binary", OLD_VERSIONS)
    keys = bucket.settings() | {"archive.kms_key": "alias/backups"}
    old = archiving(context, 1, keys, "backup.retention=1s", "archive.sweep_interval=2s")
    for topic in ("kept", "deleted"):
        old.create_topic(topic)
        numbered.write(old, topic, range(1000))
    old.cli("backup", "create")
    [swept] = bucket.objects(old, "deleted")
    head = bucket.request("GET", f"/{swept}", "--output", "/dev/null", "--dump-header", "-").lower()
    expect_in("x-amz-server-side-encryption: aws:kms", head)
    expect_in("x-amz-object-lock-mode: compliance", head)

    old.cli("topic", "delete", "deleted", "--yes", "--now")
    wait_for("a sweep", lambda: swept not in bucket.files())
    expect(swept in versions(bucket, "Version"), "the sweep has removed a locked version")
    old.cli("cluster", "config", "set", "archive.sweep_interval=1h", "backup.retention=1d")
    old.cli("backup", "create")
    old.cli("backup", "verify", "--read")
    old.cli("archive", "status")
    records, old_id = numbered.stored(old, "kept"), lose_all_disks(old)

    files = bucket.files()
    for key in files:
        bucket.request("DELETE", f"/{key}")
    expect_equal(bucket.files(), {}, "files after all were deleted")
    markers = versions(bucket, "DeleteMarker")
    for key in files:
        bucket.request("DELETE", f"/{key}?versionId={markers[key]}")
    new = context.cluster(1, keys)
    new.cli("cluster", "restore", old_id, "--yes")
    expect_equal(numbered.stored(new, "kept"), records, "restored records")
    return f"{len(files)} deleted files came back from their versions"


def versions(bucket: Bucket, kind: str) -> dict[str, str]:
    """Returns the id of one version of this kind for each key."""
    return dict(
        re.findall(rf"<{kind}><Key>(.*?)</Key><VersionId>(.*?)</VersionId>", bucket.request("GET", "?versions="))
    )
