"""Runs MinioJava.java while the server gives MinIO's responses, as it does after a takeover."""
import subprocess
import sys
from pathlib import Path

import urllib3
from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, HOST, SECRET, SECURE, java_trust
from minio import MinioAdmin
from minio.credentials import StaticProvider

JARS = Path(sys.prefix).parent / "maven-minio" / "*"
SOURCE = Path(__file__).parent.parent / "java" / "MinioJava.java"

pool = urllib3.PoolManager(timeout=60, retries=False, cert_reqs="CERT_REQUIRED", ca_certs=AUTHORITY)
admin = MinioAdmin(endpoint=HOST, credentials=StaticProvider(ACCESS, SECRET), secure=SECURE, http_client=pool)
admin.config_set("compat", {"minio_responses": "on"})
try:
    subprocess.run(["java", *java_trust().split(), "-cp", JARS, SOURCE, ENDPOINT, BUCKET], check=True)
finally:
    admin.config_set("compat", {"minio_responses": "off"})
