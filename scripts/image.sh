#!/usr/bin/env bash
# Usage: image.sh TAG COMMIT
#
# Builds the container image for GOARCH, which is this machine's architecture by default. It needs no registry and no
# emulator. The binaries are compiled outside bin/, so that `make install` never finds one for another architecture.
set -euo pipefail
go=${GO:-go}
arch=$($go env GOARCH)
case $arch in arm) platform=linux/arm/v6 ;; *) platform=linux/$arch ;; esac

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
CGO_ENABLED=0 GOOS=linux GOARM=6 $go build -trimpath -ldflags "-s -w -X main.commit=$2" -o "$context/bin/" ./cmd/weft ./cmd/weft-kube
cp Dockerfile "$context/"
# With an attestation, Docker pushes an index, which `docker manifest create` cannot combine with another image.
BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --platform "$platform" --target binary -t "$1" "$context"

# Some versions of Docker's classic builder ignore the platform.
label=$(docker image inspect --format '{{.Architecture}}' "$1")
if [ "$label" != "$arch" ]; then
	docker image rm "$1" >/dev/null
	echo "Docker labelled the image $label instead of $arch, so it was removed: install Docker's buildx plugin and try again" >&2
	exit 1
fi
