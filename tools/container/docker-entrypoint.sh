#!/bin/bash
# The entry point of the compatible image. It accepts the commands of MinIO's image. Without a command, it starts a
# server on the container's volume, as Bitnami's image does.
set -euo pipefail

# NAME...: whether BASALT_NAME or MINIO_NAME has a value.
is_set() {
  local name variable
  for name; do
    for variable in "BASALT_$name" "MINIO_$name"; do
      [ -z "${!variable:-}" ] || return 0
    done
  done
  return 1
}

# Prints the writable directories that are mounted into the container, except those that never hold objects.
volumes() {
  local path options
  while read -r _ _ _ _ path options _; do
    printf -v path %b "$path"
    case $path/ in
      // | /dev/* | /proc/* | /sys/* | /run/* | /tmp/* | /var/tmp/* | /etc/* | /certs/* | */.minio/*) ;;
      *) if [ -d "$path" ] && [[ $options == rw* ]]; then echo "$path"; fi ;;
    esac
  done </proc/self/mountinfo
}

# Prints the directory that the container's volume is meant for.
choose_drive() {
  local volume drive=/data
  if grep --quiet --extended-regexp --line-regexp '/bitnami(/minio(/data)?)?' < <(volumes); then
    drive=/bitnami/minio/data
    if [ -n "$(ls --almost-all --ignore=lost+found /data)" ]; then
      printf '%s\n' "error: the drive is ambiguous" "cause: /data is not empty, and a volume is mounted for $drive" \
        "remedy: set MINIO_DATA_DIR to one of them" >&2
      exit 2
    fi
  fi
  while read -r volume; do
    if [ "$volume" != /data ] && [[ $drive/ != "$volume"/* ]]; then
      echo "warning: objects are stored in $drive, not on the volume at $volume; MINIO_DATA_DIR selects the drive" >&2
    fi
  done < <(volumes)
  echo "$drive"
}

# ARGUMENT...: whether one of them begins with an alias of the client.
has_alias() {
  local argument
  for argument; do
    if basalt alias export -- "${argument%%/*}" &>/dev/null; then return 0; fi
  done
  return 1
}

if [ $# -eq 0 ]; then
  command=(basalt server)
  if ! is_set VOLUMES ARGS ENDPOINTS CONFIG DATA_DIR DATA_DIR_FILE; then
    MINIO_DATA_DIR=$(choose_drive)
    export MINIO_DATA_DIR
  fi
elif [[ $1 =~ ^(cat|cp|diff|du|ls|rm|stat)$ ]] && has_alias "${@:2}"; then
  # The image of MinIO's client passes its command to `mc`. These commands are also programs.
  command=(mc "$@")
elif [ "$1" != minio ] && [ -n "$(type -P -- "$1")" ]; then
  command=("$@")
else
  # This includes `minio server` and the takeover commands, such as `minio check`.
  command=(basalt "$@")
fi

# MinIO's image gives up root when both names are set.
if [ -n "${MINIO_USERNAME:-}" ] && [ -n "${MINIO_GROUPNAME:-}" ] && [ "$EUID" -eq 0 ]; then
  command=(setpriv --reuid "${MINIO_UID:-1000}" --regid "${MINIO_GID:-1000}" --clear-groups "${command[@]}")
  export HOME=/
  unset MINIO_USERNAME MINIO_GROUPNAME MINIO_UID MINIO_GID
fi
exec "${command[@]}"
