# Read by scripts/package, from inside the staged tree.
name: agentdrive
arch: ${ARCH}
version: ${VERSION}
version_schema: none
section: admin
maintainer: Agent Drive maintainers
description: Distributed POSIX filesystem for AI-agent sandboxes
license: Apache-2.0
depends: [fuse3]
recommends: [runc, mmdebstrap, buildah, erofs-utils, e2fsprogs]
contents:
  - {src: bin/agentdrive, dst: /usr/bin/agentdrive}
  - {src: /usr/bin/agentdrive, dst: /usr/sbin/mount.agentdrive, type: symlink}
  - {src: /usr/bin/agentdrive, dst: /usr/sbin/umount.fuse.agentdrive, type: symlink}
  - {src: lib, dst: /usr/lib, type: tree}
  - {src: share, dst: /usr/share, type: tree}
  - {src: share/zsh/site-functions/_agentdrive, dst: /usr/share/zsh/vendor-completions/_agentdrive}
  - {src: etc/agentdrive/*.env, dst: /etc/agentdrive/, type: config|noreplace}
