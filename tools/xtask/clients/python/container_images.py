"""Builds the images under test and their helpers. No image registry is needed.

usage: container_images.py FOLDER SERVER MINIO MC

Debian's packages provide the base image. FOLDER keeps the layers that do not depend on the server.
"""

import shutil
import sys
import tempfile
from pathlib import Path

import podman
from podman import run, run_with_retries

REPOSITORY = Path(__file__).resolve().parents[4]
DEBIAN = "localhost/debian"
COMPATIBLE = "localhost/basalt"
MINIMAL = "localhost/basalt:minimal"
MINIO = "localhost/minio"

# MinIO's image has these programs, and its entry point supplies the word `minio`.
MINIO_IMAGE = """
FROM localhost/mc
COPY minio /usr/bin/
RUN printf '%s\\n' '#!/bin/sh' '[ "$1" != minio ] || shift' 'exec minio "$@"' >/usr/bin/docker-entrypoint.sh \\
 && chmod +x /usr/bin/docker-entrypoint.sh
VOLUME /data
ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]
"""
MC_IMAGE = f"""
FROM {DEBIAN}
RUN apt-get update && apt-get install --yes --no-install-recommends curl && ln -sf bash /bin/sh
COPY mc /usr/bin/
"""


def build(tag: str, *arguments: object) -> None:
    ulimits = [f"--ulimit={limit}" for limit in podman.ULIMITS]
    # The default isolation needs control groups of its own.
    options = ["--layers", "--isolation=chroot", "--pull-never", *ulimits]
    run_with_retries("podman", "build", *options, "--tag", tag, *arguments)


def build_with(tag: str, containerfile: str, program: Path, name: str) -> None:
    with tempfile.TemporaryDirectory() as context:
        shutil.copy(program, Path(context, name))
        run("strip", Path(context, name))
        Path(context, "Containerfile").write_text(containerfile)
        build(tag, context)


def import_debian() -> None:
    with tempfile.TemporaryDirectory() as scratch:
        archive = Path(scratch, "debian.tar")
        options = ["--variant=minbase", "--dpkgopt=force-unsafe-io", '--aptopt=Acquire::Retries "5"']
        run_with_retries("mmdebstrap", "--mode=root", *options, "bookworm", archive)
        run("podman", "import", archive, DEBIAN)


def main(folder: Path, server: Path, minio: Path, mc: Path) -> None:
    podman.configure(folder / "storage")
    podman.remove_all()
    if podman.attempt("podman", "image", "exists", DEBIAN).returncode != 0:
        import_debian()
    build_with("localhost/mc", MC_IMAGE, mc, "mc")
    build_with(MINIO, MINIO_IMAGE, minio, "minio")
    build_with("localhost/binary", "FROM scratch\nCOPY basalt /usr/bin/\n", server, "basalt")
    arguments = ["--file", REPOSITORY / "tools/container/Containerfile", REPOSITORY]
    arguments = [f"--build-arg=DEBIAN={DEBIAN}", "--build-arg=BINARY=localhost/binary", *arguments]
    build(COMPATIBLE, "--target=compatible", *arguments)
    build(MINIMAL, *arguments)
    run("podman", "image", "prune", "--force")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
