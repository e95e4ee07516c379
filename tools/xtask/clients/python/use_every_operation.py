"""Calls every S3 operation in botocore's model. Those that the server lacks must fail and change nothing."""
import datetime
from typing import Any

import botocore.config
import botocore.exceptions
from botocore import xform_name
from botocore.model import Shape
from checks import BUCKET, aws_client, run

KEY, CONTENT = "object", b"content"
# Other tests check what these do.
SERVED = {
    "AbortMultipartUpload", "CompleteMultipartUpload", "CopyObject", "CreateBucket", "CreateMultipartUpload",
    "DeleteBucket", "DeleteBucketCors", "DeleteBucketEncryption", "DeleteBucketLifecycle",
    "DeleteBucketOwnershipControls", "DeleteBucketPolicy", "DeleteBucketReplication", "DeleteBucketTagging",
    "DeleteObject", "DeleteObjectTagging", "DeleteObjects", "DeletePublicAccessBlock", "GetBucketAcl",
    "GetBucketCors", "GetBucketEncryption", "GetBucketLifecycle", "GetBucketLifecycleConfiguration",
    "GetBucketLocation", "GetBucketNotification", "GetBucketNotificationConfiguration", "GetBucketOwnershipControls",
    "GetBucketPolicy", "GetBucketPolicyStatus", "GetBucketReplication", "GetBucketTagging", "GetBucketVersioning",
    "GetObject", "GetObjectAcl", "GetObjectAttributes", "GetObjectLegalHold", "GetObjectLockConfiguration",
    "GetObjectRetention", "GetObjectTagging", "GetPublicAccessBlock", "HeadBucket", "HeadObject", "ListBuckets",
    "ListMultipartUploads", "ListObjectVersions", "ListObjects", "ListObjectsV2", "ListParts", "PutBucketAcl",
    "PutBucketCors", "PutBucketEncryption", "PutBucketLifecycle", "PutBucketLifecycleConfiguration",
    "PutBucketNotification", "PutBucketNotificationConfiguration", "PutBucketOwnershipControls", "PutBucketPolicy",
    "PutBucketReplication", "PutBucketTagging", "PutBucketVersioning", "PutObject", "PutObjectAcl",
    "PutObjectLegalHold", "PutObjectLockConfiguration", "PutObjectRetention", "PutObjectTagging",
    "PutPublicAccessBlock", "RestoreObject", "UploadPart", "UploadPartCopy",
}
# The server answers these as S3 does for a bucket without that configuration.
NEVER_SET = {
    "DeleteBucketWebsite", "GetBucketAccelerateConfiguration", "GetBucketAnalyticsConfiguration",
    "GetBucketIntelligentTieringConfiguration", "GetBucketInventoryConfiguration", "GetBucketLogging",
    "GetBucketMetricsConfiguration", "GetBucketRequestPayment", "GetBucketWebsite",
    "ListBucketAnalyticsConfigurations", "ListBucketIntelligentTieringConfigurations",
    "ListBucketInventoryConfigurations", "ListBucketMetricsConfigurations",
}
# botocore signs these for other services, so their signatures are refused.
OF_OTHER_SERVICES = {"ListDirectoryBuckets": 400, "WriteGetObjectResponse": 400}

s3 = aws_client("s3", config=botocore.config.Config(inject_host_prefix=False, retries={"total_max_attempts": 1}))
model = s3.meta.service_model


def example(shape: Shape) -> Any:
    """The least that passes botocore's validation."""
    if shape.type_name == "structure":
        names = list(shape.members)[:1] if shape.is_tagged_union else shape.required_members
        return {name: example(shape.members[name]) for name in names}
    if shape.type_name == "list":
        return [example(shape.member)]
    if shape.type_name == "string":
        return shape.enum[0] if shape.enum else "a" * max(shape.metadata.get("min", 0), 3)
    return {"blob": b"other", "boolean": False, "map": {}, "timestamp": datetime.datetime(2030, 1, 1)}.get(shape.type_name, 1)


def status_of(name: str) -> int:
    shape = model.operation_model(name).input_shape
    arguments = example(shape)
    arguments.update({member: value for member, value in (("Bucket", BUCKET), ("Key", KEY)) if member in arguments})
    try:
        response = getattr(s3, xform_name(name))(**arguments)
    except botocore.exceptions.ClientError as error:
        response = error.response
    return response["ResponseMetadata"]["HTTPStatusCode"]


def state() -> tuple[Any, ...]:
    versions = s3.list_object_versions(Bucket=BUCKET)
    return versions["Versions"], s3.get_object(Bucket=BUCKET, Key=KEY)["Body"].read()


def other_operations_are_refused() -> None:
    before = state()
    statuses = {name: status_of(name) for name in sorted(set(model.operation_names) - SERVED - NEVER_SET)}
    others = {name: status for name, status in statuses.items() if status != 501}
    assert others == OF_OTHER_SERVICES, others
    assert state() == before


def configurations_that_are_never_set_are_absent() -> None:
    before = state()
    statuses = {name: status_of(name) for name in sorted(NEVER_SET)}
    assert set(statuses.values()) <= {200, 204, 404}, statuses
    assert state() == before


def no_served_operation_has_left_the_model() -> None:
    assert SERVED <= set(model.operation_names), SERVED - set(model.operation_names)


s3.put_object(Bucket=BUCKET, Key=KEY, Body=CONTENT)
run(other_operations_are_refused, configurations_that_are_never_set_are_absent, no_served_operation_has_left_the_model)
