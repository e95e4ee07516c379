"""People who sign in by OpenID Connect: a provider of its own package, a browser, and SDKs that show its tokens."""
import json
import re
from urllib.parse import parse_qs, quote, urlsplit

import boto3
import oidc_provider_mock
import urllib3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from minio import Minio, MinioAdmin
from minio.credentials import StaticProvider, WebIdentityProvider

from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, HOST, REGION, SECRET, SECURE, run

CLIENT, BACK = f"client-{BUCKET[-8:]}", "http://localhost/back"
SECTION = f"identity_openid:{BUCKET[-8:]}"

pool = urllib3.PoolManager(
    timeout=60, retries=False, cert_reqs="CERT_REQUIRED", ca_certs=AUTHORITY)
admin = MinioAdmin(
    endpoint=HOST, credentials=StaticProvider(ACCESS, SECRET), secure=SECURE, http_client=pool)


def tokens(provider, person, **claims):
    """What a browser and an application get for somebody who signs in."""
    said = pool.request("PUT", f"{provider}/users/{quote(person)}", json=claims)
    assert said.status == 204, said.data
    query = f"response_type=code&client_id={CLIENT}&redirect_uri={quote(BACK)}&scope=openid%20profile"
    answer = pool.request(
        "POST", f"{provider}/oauth2/authorize?{query}", fields={"sub": person}, redirect=False)
    code = parse_qs(urlsplit(answer.headers["location"]).query)["code"][0]
    answer = pool.request("POST", f"{provider}/oauth2/token", fields={
        "grant_type": "authorization_code", "code": code, "redirect_uri": BACK,
        "client_id": CLIENT, "client_secret": "any"}, encode_multipart=False)
    return json.loads(answer.data)


def may_list(**credentials):
    client = boto3.client(
        "s3", endpoint_url=ENDPOINT, region_name=REGION, verify=AUTHORITY, **credentials)
    try:
        client.list_objects_v2(Bucket=BUCKET)
        return True
    except ClientError as error:
        assert error.response["Error"]["Code"] in ("AccessDenied", "InvalidToken"), error
        return False


def assume(token):
    sts = boto3.client("sts", endpoint_url=ENDPOINT, region_name=REGION, verify=AUTHORITY,
                       config=Config(signature_version=UNSIGNED))
    made = sts.assume_role_with_web_identity(
        RoleArn="arn:aws:iam::123456789012:role/any", RoleSessionName="any",
        WebIdentityToken=token, DurationSeconds=900)
    assert made["SubjectFromWebIdentityToken"] == "alice", made
    made = made["Credentials"]
    return {"aws_access_key_id": made["AccessKeyId"],
            "aws_secret_access_key": made["SecretAccessKey"],
            "aws_session_token": made["SessionToken"]}


def visit(change=lambda address: address):
    """A browser goes to the provider: the address that it is sent back to, and its cookie."""
    sent = pool.request("GET", f"{ENDPOINT}/minio/sign-in?provider={BUCKET[-8:]}", redirect=False)
    assert sent.status == 303, sent.data
    back = pool.request("POST", change(sent.headers["location"]), fields={"sub": "carol"}, redirect=False)
    return back.headers["location"], sent.headers["set-cookie"].split(";")[0]


def page(address, cookie):
    return pool.request("GET", address, headers={"Cookie": cookie}).data.decode()


with oidc_provider_mock.run_server_in_thread() as server:
    PROVIDER = f"http://localhost:{server.server_port}"

    def boto3_signs_in():
        admin.config_set(SECTION, {
            "config_url": f"{PROVIDER}/.well-known/openid-configuration", "client_id": CLIENT})
        session = assume(tokens(PROVIDER, "alice", policy="readwrite")["id_token"])
        assert may_list(**session)
        assert not may_list(**assume(tokens(PROVIDER, "alice", policy="writeonly")["id_token"]))
        admin.config_set(SECTION, {"enable": "off"})
        assert not may_list(**session), "it ends with its provider"
        admin.config_set(SECTION, {"enable": "on"})

    def minio_py_signs_in():
        provider = WebIdentityProvider(
            jwt_provider_func=lambda: {
                "access_token": tokens(PROVIDER, "bob", policy="readwrite")["id_token"],
                "expires_in": "900"},
            sts_endpoint=ENDPOINT, http_client=pool)
        client = Minio(HOST, credentials=provider, secure=SECURE, http_client=pool)
        assert list(client.list_objects(BUCKET)) == []

    def strangers_do_not():
        good = tokens(PROVIDER, "alice", policy="readwrite")["id_token"]
        head, claims, signature = good.split(".")
        for token in (f"{head}.{claims}.", f"{head}.{claims}x.{signature}", "token"):
            try:
                assume(token)
            except ClientError as error:
                assert error.response["Error"]["Code"] == "InvalidParameterValue", error
                continue
            raise AssertionError(f"{token} lets somebody in")

    def a_browser_signs_in():
        client = pool.request("POST", f"{PROVIDER}/oauth2/clients", json={
            "redirect_uris": [f"{ENDPOINT}/oauth_callback"]}).json()
        admin.config_set(SECTION, {name: client[name] for name in ("client_id", "client_secret")})
        pool.request("PUT", f"{PROVIDER}/users/carol", json={"policy": "readwrite"})
        shown = page(*visit())
        made = {name.lower(): value for name, value in re.findall(r"export (\w+)=(\S+)", shown)}
        assert len(made) == 3 and may_list(**made), shown

    def nonce_state_and_code_are_good_once():
        def refused(shown, words):
            assert words in shown and "AWS_" not in shown, shown

        refused(page(*visit(lambda address: address.replace("nonce=", "nonce=x"))), "nonce")
        refused(page(*visit(lambda address: address.replace("state=", "state=x"))), "another browser")
        (address, cookie), (_, other) = visit(), visit()
        refused(page(address, other), "another browser")
        assert "AWS_" in page(address, cookie)
        refused(page(address, cookie), "already used")
        admin.config_reset(SECTION)

    run(boto3_signs_in, minio_py_signs_in, strangers_do_not, a_browser_signs_in,
        nonce_state_and_code_are_good_once)
