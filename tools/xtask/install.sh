#!/usr/bin/env bash
# Installs the programs that `cargo xtask ci [--full]` needs and the machine lacks: Debian's packages
# as root or through sudo, and everything else below target/toolchains.
set -euo pipefail
cd "$(dirname "$0")/../.."
toolchains=$PWD/target/toolchains
PATH=$toolchains/bin:$PATH:/usr/sbin:/sbin
full=false
[ "${1:-}" = --full ] && full=true

if [ "${1:-}" = --packages ]; then
  shift
  # The tests start their own servers on loopback, so the packages must not start services.
  if [ ! -e /usr/sbin/policy-rc.d ]; then
    trap 'rm /usr/sbin/policy-rc.d' EXIT
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
  fi
  apt-get update
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "$@"
  for package in "$@"; do
    case $package in
      nginx | haproxy | slapd | redis-server | mosquitto | rabbitmq-server | postgresql | pgbouncer) update-rc.d "$package" disable ;;
      nats-server) systemctl disable "$package" ;;
    esac
  done
  exit
fi

missing=()
command -v chromium >/dev/null || missing+=(chromium fonts-dejavu-core)
command -v curl >/dev/null || missing+=(curl ca-certificates)
command -v git >/dev/null || missing+=(git)
python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3 python3-venv)
command -v openssl >/dev/null || missing+=(openssl)
[ -x /usr/sbin/slapd ] || missing+=(slapd)
command -v strace >/dev/null || missing+=(strace)
command -v zstd >/dev/null || missing+=(zstd)
command -v mkfs.ext4 >/dev/null || missing+=(e2fsprogs)
command -v mkfs.btrfs >/dev/null || missing+=(btrfs-progs)
command -v mkfs.xfs >/dev/null || missing+=(xfsprogs)
command -v bindfs >/dev/null || missing+=(bindfs)
command -v shellcheck >/dev/null || missing+=(shellcheck)
command -v redis-server >/dev/null || missing+=(redis-server)
[ -x /usr/sbin/nats-server ] || missing+=(nats-server)
if "$full"; then
  [ -x /usr/sbin/nginx ] || missing+=(nginx)
  [ -x /usr/sbin/haproxy ] || missing+=(haproxy)
  command -v c++ >/dev/null || missing+=(g++)
  command -v rpmbuild >/dev/null || missing+=(rpm)
  command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
  command -v systemd-nspawn >/dev/null || missing+=(systemd-container)
  command -v podman >/dev/null || missing+=(podman)
  command -v crun >/dev/null || missing+=(crun)
  [ -x /usr/lib/podman/aardvark-dns ] || missing+=(netavark aardvark-dns)
  [ -x /usr/sbin/iptables ] || missing+=(iptables)
  command -v ip >/dev/null || missing+=(iproute2)
  command -v prometheus >/dev/null || missing+=(prometheus)
  command -v qemu-aarch64 >/dev/null || missing+=(qemu-user)
  command -v aarch64-linux-gnu-gcc >/dev/null || missing+=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross)
  compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null || missing+=(libfaketime)
  [ -x /usr/sbin/mosquitto ] || missing+=(mosquitto mosquitto-clients)
  [ -x /usr/sbin/rabbitmq-server ] || missing+=(rabbitmq-server)
  [ -d /usr/lib/postgresql ] || missing+=(postgresql)
  command -v kcat >/dev/null || missing+=(kcat)
  [ -x /usr/sbin/pgbouncer ] || missing+=(pgbouncer)
  command -v samtools >/dev/null || missing+=(samtools)
  command -v h5dump >/dev/null || missing+=(hdf5-tools)
  command -v mvn >/dev/null || missing+=(maven)
fi
if [ "${#missing[@]}" -gt 0 ]; then
  install=(tools/xtask/install.sh --packages "${missing[@]}")
  if ! command -v apt-get >/dev/null; then
    echo "SKIPPED: system packages. Install the equivalents of Debian's ${missing[*]}"
  elif [ "$EUID" = 0 ]; then
    "${install[@]}"
  elif sudo --non-interactive true 2>/dev/null; then
    sudo --non-interactive "${install[@]}"
  else
    echo "SKIPPED: system packages. They need root: sudo ${install[*]}"
  fi
fi

# FOLDER COMMAND...: runs the command with $place set to the folder, unless it has succeeded before.
once() {
  place=$toolchains/$1
  [ -e "$place/complete" ] && return
  echo "installing $1"
  rm -rf "$place"
  "${@:2}"
  touch "$place/complete"
}
has_conda() { command -v micromamba >/dev/null; }
conda() { micromamba create --yes --quiet --prefix "$place" --channel conda-forge "$@"; }
download() {
  mkdir "$place"
  curl --fail --silent --show-error --location "$1" | tar -xz --strip-components=1 -C "$place"
}
# Optimising these tools would take longer than running them.
compile() { cargo install --debug --locked --root "$place" "$1"; }
maven() { mvn --batch-mode --quiet --file "$1" dependency:copy-dependencies "-DoutputDirectory=$place/lib"; }

# NAME VERSION PROGRAMS COMMAND...: installs from conda-forge where there is micromamba, and
# otherwise with the command. The programs are linked into the folder that `cargo xtask` searches first.
provide() {
  if has_conda; then once "$1-$2" conda "$1=$2"; else once "$1-$2" "${@:4}"; fi
  for program in $3; do ln --symbolic --force "../$1-$2/bin/$program" "$toolchains/bin"; done
}
# FOUND LEAST
is_at_least() { printf '%s\n' "$2" "$1" | sort --version-sort --check=quiet; }

mkdir -p "$toolchains/bin"
nextest=0.9.132 machete=0.9.1 node=26.10.0 go=1.27.5
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
is_at_least "$(cargo nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }')" $nextest ||
  provide cargo-nextest $nextest cargo-nextest compile cargo-nextest@$nextest
cargo machete --version >/dev/null 2>&1 ||
  provide cargo-machete $machete cargo-machete compile cargo-machete@$machete
# Debian 12 has Node.js 18 and Go 1.19, which are too old.
is_at_least "$(command -v npm >/dev/null && node --print process.versions.node)" 26 ||
  provide nodejs ${node%.*} 'node npm npx' download "https://nodejs.org/dist/v$node/node-v$node-linux-${arch/amd/x}.tar.gz"

if has_conda; then
  provide actionlint 1.7.12 actionlint
  once vault-2.0.1 conda vault=2.0.1
  once mc-2025.08.13.08.35.41 conda minio-client=2025.08.13.08.35.41
  minio_releases=(2025.01.20.14.49.07)
  if "$full"; then minio_releases+=(2024.12.18.13.15.44 2024.02.06.21.36.22 2023.08.23.10.07.06); fi
  for release in "${minio_releases[@]}"; do once "minio-$release" conda "minio-server=$release"; done
else
  echo "SKIPPED: actionlint, Vault, MinIO, mc, SeaweedFS, Garage, Kubernetes and Trino's Java come from conda-forge. Install micromamba."
fi

"$full" || exit 0

is_at_least "$(PATH=$PATH:/usr/local/go/bin go env GOVERSION 2>/dev/null)" go1.27 || {
  # conda-forge has no Go 1.27.
  once "go-$go" download "https://go.dev/dl/go$go.linux-$arch.tar.gz"
  ln --symbolic --force "../go-$go/bin/go" "$toolchains/bin"
}
if command -v mvn >/dev/null; then once kafka-4.4.0 maven tools/harness/kafka.pom.xml; fi
if has_conda; then
  once containers conda \
    docker-compose=5.5.1 kubernetes-helm=4.2.0 kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
  once seaweedfs-4.18 conda seaweedfs=4.18
  once garage-2.2.0 conda garage=2.2.0
  # Only Trino uses this Java, so it is not linked into the search path.
  once openjdk-25 conda openjdk=25.0.2
  # The statistics of Iceberg 1.12 refuse a later Java.
  once openjdk-21 conda openjdk=21
fi

# The step `aarch64` needs Rust's standard library for that target.
arm=aarch64-unknown-linux-gnu
[ -d "$(rustc --print target-libdir --target $arm)" ] || rustup target add $arm
