# Packages the files staged by `cargo xtask package`, unmodified and reproducibly.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost basalt
%global _binary_payload w6.gzdio
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: basalt
Version: %{basalt_version}
Release: 1
Summary: S3-compatible, erasure-coded object store
License: Apache-2.0
Requires(pre): /usr/sbin/useradd
Requires(post): coreutils
Recommends: ca-certificates, curl, jq
Provides: user(basalt) group(basalt)

%description
A single binary for one or more nodes, with no external services. It supports
MinIO's command line, environment file and clients.

Report bugs on the site that hosts the repository. Report vulnerabilities
privately on that site; see /usr/share/doc/basalt/SECURITY.md

%install
cp -a "%{basalt_tree}/." "%{buildroot}"
cd "%{buildroot}"
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
find . -exec touch --date="@$SOURCE_DATE_EPOCH" {} +

%pre
getent group basalt >/dev/null || groupadd --system basalt
getent passwd basalt >/dev/null ||
  useradd --system --gid basalt --home-dir /var/lib/basalt --shell /sbin/nologin basalt

%post
# These directories are not in the file list, because rpm would reset their owners at every upgrade.
[ -d /var/lib/basalt ] || install -d -o basalt -g basalt -m 750 /var/lib/basalt
[ -d /etc/basalt/certs ] || install -d -g basalt -m 750 /etc/basalt/certs
# Do not start the service: the first start makes the drive layout permanent, and nodes are upgraded one at a time.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now basalt.service
fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi

%files
%config(noreplace) /etc/default/basalt
/usr/bin/basalt
/usr/lib/systemd/system/basalt.service
/usr/share/bash-completion/completions/basalt
/usr/share/fish/vendor_completions.d/basalt.fish
/usr/share/zsh/site-functions/_basalt
%doc /usr/share/doc/basalt
%doc /usr/share/man/man1/*
