# Shell functions that the runbooks use. They need bash, curl 7.75 or later and jq, and these variables:
# URL (of any node), ACCESS_KEY and SECRET_KEY (root, or a user with admin:ServerInfo and admin:Heal).

# Sends a GET to the admin API. Give query parameters in alphabetical order and percent-encoded.
basalt_admin() {
  curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY" \
    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$URL/minio/admin/v3/$1"
}

# Prints the state of the worst erasure set, or nothing if the node does not answer.
basalt_state() {
  curl --silent --head "$URL/minio/health/cluster" | tr -d '\r' | sed -n 's/^x-basalt-state: //p'
}

# Waits until every erasure set is healthy.
basalt_wait() {
  until [ "$(basalt_state)" = healthy ]; do sleep 2; done
  echo healthy
}

# Waits until the node at URL may be stopped, and prints the reason while it may not.
basalt_may_stop() {
  local answer
  until answer=$(curl --silent --show-error --fail --dump-header - "$URL/minio/health/cluster?maintenance=true" 2>&1); do
    grep --max-count 1 --extended-regexp '^(x-basalt-maintenance|curl):' <<<"$answer"
    sleep 2
  done
  echo "may be stopped"
}

# Prints the condition and the name of each drive.
basalt_drives() {
  basalt_admin info | jq --raw-output '.servers[].drives[] | [.condition, .endpoint] | @tsv'
}

# Prints state, bucket, key and version of each object with less than full redundancy, separated by tabs.
# With an argument, only of that bucket.
basalt_degraded() {
  local page marker=
  while page=$(basalt_admin "degraded-objects?bucket=${1-}&marker=$marker"); do
    jq --raw-output '.objects[] | [.state, .bucket, .key, .versionId] | @tsv' <<<"$page"
    marker=$(jq --raw-output .nextMarker <<<"$page")
    [ -n "$marker" ] || return 0
  done
  echo "the list is incomplete" >&2
  return 1
}
