"""For the drivers of SQL engines: a user who has only the manual's policy for the namespace `sales`.

Importing this creates the user and the tables `hr.rooms` and `hr.salaries`, and takes the administrator's keys and the region out
of the environment. An engine then reaches files only with vended credentials.
"""

import io
import json
import os
import re
import secrets
import time
from urllib.parse import urlsplit

import urllib3
from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, HOST, SECRET, SECURE
from manual import block, catalog_example, substitute
from minio import Minio, MinioAdmin
from minio.credentials import StaticProvider

USER, PASSWORD = f"{BUCKET}-team", secrets.token_hex(16)
PURGE_SECONDS = 60

pool = urllib3.PoolManager(timeout=60, retries=False, cert_reqs="CERT_REQUIRED", ca_certs=AUTHORITY)
s3 = Minio(HOST, access_key=ACCESS, secret_key=SECRET, secure=SECURE, http_client=pool)


def catalog(path, body=None):
    """Calls the catalog as the administrator, with POST if there is a body."""
    grant = {"grant_type": "client_credentials", "client_id": ACCESS, "client_secret": SECRET}
    token = pool.request("POST", f"{ENDPOINT}/_iceberg/v1/oauth/tokens", fields=grant, encode_multipart=False).json()
    response = pool.request("POST" if body else "GET", f"{ENDPOINT}/_iceberg/v1/{BUCKET}/{path}", json=body,
                            headers={"Authorization": f"Bearer {token['access_token']}"})
    assert response.status == 200, response.data
    return response.json()


def example(heading, language):
    """An example of the Iceberg page, signed in as the user."""
    return catalog_example(heading, language, (ENDPOINT, BUCKET), (USER, PASSWORD))


def folder_of(table):
    location = catalog(f"namespaces/sales/tables/{table}")["metadata"]["location"]
    return urlsplit(location).path.strip("/") + "/"


def keys(prefix):
    return [found.object_name for found in s3.list_objects(BUCKET, prefix, recursive=True)]


def put(key):
    s3.put_object(BUCKET, key, io.BytesIO(b"foreign"), 7)


def await_purge(folder):
    deadline = time.monotonic() + PURGE_SECONDS
    while left := keys(folder):
        assert time.monotonic() < deadline, f"the purge left {len(left)} files: {left}"
        time.sleep(0.2)


def assert_refused(sql, statement, action):
    """The catalog must refuse the statement for lack of `action`, which is a pattern, and not for another reason."""
    try:
        sql(statement)
    except RuntimeError as error:
        assert re.search(f"s3tables:({action}) is not allowed", str(error)), f"{statement}: {error}"
    else:
        raise AssertionError(f"{statement} was allowed")


def prepare():
    policy = substitute(block("operating/iceberg.md", "Grant access", "json"), {"bucket/lake/": f"bucket/{BUCKET}/"})
    admin = MinioAdmin(endpoint=HOST, credentials=StaticProvider(ACCESS, SECRET), secure=SECURE, http_client=pool)
    admin.policy_add(USER, policy=json.loads(policy))
    admin.user_add(USER, PASSWORD)
    admin.attach_policy([USER], user=USER)
    catalog("namespaces", {"namespace": ["hr"]})
    schema = {"type": "struct", "fields": [{"id": 1, "name": "n", "type": "long", "required": False}]}
    for name in ("rooms", "salaries"):
        catalog("namespaces/hr/tables", {"name": name, "schema": schema})
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_DEFAULT_REGION"):
        os.environ.pop(name, None)


prepare()
