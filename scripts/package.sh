#!/usr/bin/env bash
# Builds packages and their SHA256SUMS: package.sh "deb rpm tar" COMMIT ARCH… (GOARCH names).
# DIST sets the directory, dist by default. PROGRAM packages an existing native binary instead of compiling one.
set -euo pipefail
nfpm_version=v2.48.0
formats=$1
commit=$2
shift 2
version=$(./scripts/package-version.sh "$commit")
dist=${DIST:-dist}

build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
umask 022
nfpm=$PWD/bin/nfpm-$nfpm_version/nfpm
[ -x "$nfpm" ] || GOBIN=${nfpm%/*} CGO_ENABLED=0 go install -trimpath github.com/goreleaser/nfpm/v2/cmd/nfpm@$nfpm_version
compile() {
	if [ -n "${PROGRAM:-}" ]; then
		cp "$PROGRAM" "$1"
	else
		CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.commit=$commit" -o "$1" ./cmd/weft
	fi
}
compile "$build/twin"
mkdir -p "$dist" "$build/packages"
for arch in "$@"; do
	GOARCH=$arch GOARM=7 compile "$build/weft"
	for format in $formats; do
		export DESTDIR=$build/$arch/$format PREFIX=/usr UNITDIR=/usr/lib/systemd/system ZSHDIR=
		case $format in
		deb) UNITDIR=/lib/systemd/system ZSHDIR=/usr/share/zsh/vendor-completions ;;
		tar) PREFIX=/usr/local UNITDIR=/usr/local/lib/systemd/system ;;
		esac
		./scripts/install.sh "$build/weft" "$build/twin"
		if [ "$format" = tar ]; then
			# Omit directory entries, or tar would apply their modes to the host's directories.
			(cd "$DESTDIR/usr/local" && find . -type f -printf '%P\n' | sort) |
				tar -C "$DESTDIR/usr/local" --owner 0 --group 0 --numeric-owner -T - \
					-czf "$build/packages/weft-$version-linux-$arch.tar.gz"
		else
			TREE=$DESTDIR VERSION=$version PKGARCH=${arch/%arm/arm7} "$nfpm" package --config packaging/nfpm.yaml \
				--packager "$format" --target "$build/packages" >/dev/null
		fi
	done
done
(cd "$build/packages" && sha256sum -- weft* >SHA256SUMS)
for file in "$build"/packages/*; do
	mv "$file" "$dist/"
	echo "created $dist/${file##*/}"
done
