#!/bin/bash
# Does what docs/getting-started/install.md says, with the packages in /packages. `cargo xtask package --test` runs it in a Debian that
# has just been made and booted, and has no network. Each check goes on from where the one before it ended.

if [ "$(systemd-detect-virt)" != systemd-nspawn ] || [ ! -d /packages ]; then
  echo "This changes the system that it runs in. Use: cargo xtask package --test" >&2
  exit 2
fi

endpoint=http://127.0.0.1:9000
docs=/usr/share/doc/basalt/docs

# METHOD PATH [ARGUMENTS OF CURL]
s3() {
  curl --silent --show-error --fail-with-body --max-time 60 --aws-sigv4 aws:amz:us-east-1:s3 \
    --user "$BASALT_ROOT_USER:$BASALT_ROOT_PASSWORD" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    --request "$1" "$endpoint/$2" "${@:3}"
}
put() { s3 PUT photos && s3 PUT photos/one --upload-file /bin/bash; }
get() { s3 GET photos/one | cmp - /bin/bash; }
shown() { systemctl show --value --property "$1" basalt; }
is() { [[ $(shown "$1") == $2 ]]; }
is_not() { ! is "$@"; }
logged() { journalctl --unit basalt --output cat | grep --fixed-strings "$1" >/dev/null; }
start() { systemctl reset-failed && timeout 90 systemctl restart basalt; }
is_refused() { ! start && systemctl stop basalt && await logged "$1"; }
await() {
  local end=$((SECONDS + 90))
  until "$@"; do
    [ $SECONDS -lt $end ] || return 1
    sleep 0.1
  done
}

the_checksums_hold() {
  cd /packages
  sha256sum --check SHA256SUMS
}

the_archive_serves_from_an_empty_folder() {
  cd "$(mktemp -d -p /srv)"
  tar -xf /packages/basalt-*-linux-*.tar.gz
  basalt-*/bin/basalt server --address 127.0.0.1:9000 'data/d{1...4}' &
  await curl --silent --fail $endpoint/minio/health/ready
  . data/.basalt-root-d1
  put
  get
  kill $!
  wait $!
}

the_debian_package_installs_and_starts_nothing() {
  apt-get install --yes /packages/basalt_*.deb
  is ActiveState inactive
  [ "$(stat -c '%U %a' /var/lib/basalt /etc/default/basalt | xargs)" = "basalt 750 root 600" ]
  [ -z "$(systemd-analyze verify --man=no basalt.service 2>&1)" ]
  systemd-analyze security --threshold=25 basalt.service
  zgrep ROOT_PASSWORD /usr/share/man/man1/basalt-server.1.gz
  . /usr/share/bash-completion/completions/basalt
  complete -p basalt
}

# The commands of the page's console blocks, in order. Two of them must fail.
the_tutorial_needs_only_the_package() {
  cd "$(mktemp -d -p /srv)"
  basalt server data --address 127.0.0.1:9000 &
  await curl --silent --fail $endpoint/minio/health/ready
  awk '/^\$ /{ print substr($0, 3); document = /<<EOF/; next } document { print; document = !/^EOF/ }' \
    $docs/getting-started/tutorial.md >commands
  bash commands >said 2>errors
  [ "$(tail -n 1 said)" = 'Hello, world' ]
  [ "$(grep --count --extended-regexp '^(error|curl): ' errors)" = 2 ]
  kill $!
  wait $!
}

the_unit_is_ready_when_it_serves() {
  echo BASALT_ADDRESS=127.0.0.1:9000 >>/etc/default/basalt
  timeout 90 systemctl enable --now basalt
  . /var/lib/basalt/.basalt-root-data
  put
  get
  await is StatusText 'serving: 1 of 1 drives online'
  await is_not WatchdogTimestampMonotonic "$(shown WatchdogTimestampMonotonic)"
  await logged serving
  ! logged "$BASALT_ROOT_PASSWORD"
}

an_upgrade_waits_for_the_restart_by_an_administrator() {
  . /var/lib/basalt/.basalt-root-data
  pid=$(shown MainPID)
  dpkg --install /packages/basalt_*.deb
  [ "$(readlink "/proc/$pid/exe")" = '/usr/bin/basalt (deleted)' ]
  s3 POST 'minio/admin/v3/service?action=restart&type=2'
  await test "/proc/$pid/exe" -ef /usr/bin/basalt
  await is StatusText 'serving*'
  is ActiveState active
  is MainPID "$pid"
  is WatchdogUSec 2min
  get
}

the_file_of_minio_is_taken_and_a_wrong_owner_is_told() {
  mkdir /mnt/drive{1,2,3,4}
  install -m 600 /dev/stdin /etc/default/minio <<'END'
# As it served before.
MINIO_VOLUMES="/mnt/drive{1...4}"
MINIO_OPTS="--quiet --address 127.0.0.1:9100 \
  --console-address 127.0.0.1:9101"
MINIO_ROOT_USER=operator
MINIO_ROOT_PASSWORD='a good $ecret'
END
  is_refused "nothing is mounted there. If it is not a mount point, make user $(id -u basalt) its owner"
  chown basalt: /mnt/drive?
  start
  endpoint=http://127.0.0.1:9100 BASALT_ROOT_USER=operator BASALT_ROOT_PASSWORD='a good $ecret'
  put
  chown root: /mnt/drive3/basalt.data
  start
  await logged "chown -R $(id -u basalt):$(id -g basalt) /mnt/drive3"
  await is StatusText 'serving: 3 of 4 drives online; degraded'
  get
  chown -R basalt: /mnt/drive3
  await is StatusText 'serving: 4 of 4 drives online'
}

# The new drive is an empty directory, because this system has no block devices.
the_runbooks_replace_a_drive_and_restart() {
  URL=http://127.0.0.1:9100 ACCESS_KEY=operator SECRET_KEY='a good $ecret'
  . $docs/runbooks/functions.sh
  basalt alias set store "$URL" "$ACCESS_KEY" "$SECRET_KEY"
  basalt mirror $docs store/photos/docs
  [ "$(basalt_wait)" = healthy ]
  systemctl stop basalt
  rm -r /mnt/drive2
  install -d -o basalt -g basalt /mnt/drive2
  start
  runuser -u basalt -- basalt replace /mnt/drive2
  await logged 'drive healed'
  [ "$(basalt_wait)" = healthy ]
  basalt admin service restart store
  [ "$(basalt_wait)" = healthy ]
  [ -z "$(basalt_degraded)" ]
  basalt mirror store/photos/docs /srv/docs
  diff --recursive $docs /srv/docs
}

a_file_that_systemd_passes_over_stops_the_start() {
  echo MINIO_VOLUMES=/mnt/other | iconv -t UTF-16 >/etc/default/minio
  is_refused 'it is UTF-16'
  rm /etc/default/minio
}

https_is_served_once_there_are_certificates() {
  echo 'BASALT_OPTS="--certs-dir /etc/basalt/certs"' >>/etc/default/basalt
  cd /etc/basalt/certs
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=basalt \
    -addext subjectAltName=DNS:s3.example.com,IP:127.0.0.1 -keyout privkey.pem -out fullchain.pem
  is_refused 'the directory holds fullchain.pem, privkey.pem'
  mv fullchain.pem public.crt
  mv privkey.pem private.key
  chown basalt: private.key
  start
  . /var/lib/basalt/.basalt-root-data
  CURL_CA_BUNDLE=$PWD/public.crt endpoint=https://127.0.0.1:9000 get
}

a_purge_stops_the_server_and_keeps_its_drives() {
  apt-get purge --yes basalt
  is ActiveState inactive
  [ ! -e /etc/default/basalt ]
  [ -s /var/lib/basalt/data/basalt.data ]
}

the_rpm_installs_serves_and_is_removed() {
  userdel basalt
  rm -r /var/lib/basalt /etc/basalt
  # What it needs was installed by dpkg, of which rpm knows nothing.
  rpm --install --nodeps /packages/basalt-*.rpm
  rpm --verify --nodeps basalt
  echo BASALT_ADDRESS=127.0.0.1:9000 >>/etc/default/basalt
  start
  . /var/lib/basalt/.basalt-root-data
  put
  get
  rpm --erase basalt
  is ActiveState inactive
  [ -s /var/lib/basalt/data/basalt.data ]
}

what_was_given_to_another_user_stays_so() {
  useradd --system minio-user
  chown -R minio-user: /var/lib/basalt /etc/basalt
  rpm --install --nodeps /packages/basalt-*.rpm
  rpm --erase basalt
  dpkg --install /packages/basalt_*.deb
  echo BASALT_ADDRESS=127.0.0.1:9000 >>/etc/default/basalt
  is_refused 'run the server as the owner of /var/lib/basalt,'
  [ -z "$(find /var/lib/basalt /etc/basalt ! -user minio-user)" ]
  mkdir /etc/systemd/system/basalt.service.d
  printf '[Service]\nUser=minio-user\nGroup=minio-user\n' >/etc/systemd/system/basalt.service.d/user.conf
  systemctl daemon-reload
  start
  . /var/lib/basalt/.basalt-root-data
  get
}

passed=0
for check in \
  the_checksums_hold \
  the_archive_serves_from_an_empty_folder \
  the_debian_package_installs_and_starts_nothing \
  the_tutorial_needs_only_the_package \
  the_unit_is_ready_when_it_serves \
  an_upgrade_waits_for_the_restart_by_an_administrator \
  the_file_of_minio_is_taken_and_a_wrong_owner_is_told \
  the_runbooks_replace_a_drive_and_restart \
  a_file_that_systemd_passes_over_stops_the_start \
  https_is_served_once_there_are_certificates \
  a_purge_stops_the_server_and_keeps_its_drives \
  the_rpm_installs_serves_and_is_removed \
  what_was_given_to_another_user_stays_so; do
  # Not as the condition of the `if`, where -e would not hold.
  (set -eux -o pipefail; $check) >/check.log 2>&1
  if [ $? -ne 0 ]; then
    echo "FAIL ${check//_/ }"
    tail -n 30 /check.log
    journalctl --unit basalt --lines 30
    echo "$passed passed, 1 failed"
    exit
  fi
  echo "PASS ${check//_/ }"
  passed=$((passed + 1))
done
echo "$passed passed, 0 failed"
