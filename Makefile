# Agent Drive. `make up` gives a working three-node cluster with mounts;
# `make down` takes it away again.

SHELL    := /bin/bash
GO       ?= go
VERSION  ?= $(shell cat cmd/internal/release/NUMBER)$(addprefix +,$(shell git describe --exclude '*' --always --dirty 2>/dev/null))
FUZZTIME ?= 60s
DURATION ?= 20m
SEED     ?= 1
DATA     ?= ./data
MNT      ?= ./mnt

# All builds use the same flags, and so share Go's cache, also between clones. Apart from -trimpath
# they only save compile time: no debug data, one thread for each package, and no garbage
# collection in a compiler that uses less than 1.5 GiB.
export GOFLAGS ?= $(file < scripts/goflags)

TEST_PROGRAMS := fusermount3 git fio sqlite3 rsync setfattr setfacl mkfs.ext4 make gcc rg runc busybox mmdebstrap \
	node npm python3-venv ip tc nginx openssl curl xz nbdcopy qemu-io buildah mkfs.erofs helm chromium rclone qemu-system-x86_64 guest-kernel
KUBERNETES_PROGRAMS := kubernetes containerd-debian csi-sanity csi-snapshotter iptables openssl pgrep minio

# Emulated guests and Kubernetes need the processors to themselves, so these long tests have their own targets.
VM_TESTS            := Test(VirtualMachine|CgroupV2|VM.*)
KUBERNETES_TESTS    := Test(CSISanity|Kubernetes)
KUBERNETES_V2_TESTS := TestPodsUnderCgroupV2

.PHONY: all build console package image up down lint check test test-all test-rest test-tools test-slow test-clusters test-race test-race-storage test-race-controlplane \
	test-quick test-flakes test-long test-long-local test-vm test-vm-mounts test-kubernetes test-kubernetes-v2 chaos fuzz bench figures generate clean help

all: build

help: ## list the targets
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "  make %-23s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## one static binary, bin/agentdrive
	@scripts/console-libraries || echo "warning: this binary will have no console" >&2
	GO="$(GO)" VERSION="$(VERSION)" scripts/build bin/agentdrive -trimpath

package: ## a tarball and a .deb for Linux, and a tarball for macOS, for amd64 and arm64, in dist/
	@VERSION="$(VERSION)" scripts/package

console:
	@scripts/console-libraries

image: console build ## the container image, as dist/agentdrive-image.tar; VM=1 adds QEMU and a guest kernel
	@scripts/install mmdebstrap
	@scripts/image bin/agentdrive dist/agentdrive-image.tar

up: ## start the demo cluster in $(DATA), mount it below $(MNT)
	@scripts/install fusermount3 $$([ $$(id -u) != 0 ] || echo runc mmdebstrap buildah mkfs.erofs mkfs.ext4) || echo "warning: going on without those programs" >&2
	@$(MAKE) --no-print-directory build
	@DATA="$(DATA)" MNT="$(MNT)" scripts/up

down: ## stop the demo cluster and remove it (KEEP=1 keeps $(DATA))
	@DATA="$(DATA)" MNT="$(MNT)" scripts/down

lint: ## formatting, vet, staticcheck, modules, generated files, alert rules, workflows, the linters of sdk
	@scripts/install promtool actionlint node npm python3-venv
	@scripts/check

check: lint ## make lint, and the tests of import rules, compatibility and macOS
	CGO_ENABLED=0 $(GO) test -count=1 -run . ./internal/testing/arch
	CGO_ENABLED=0 $(GO) test -count=1 -run '^TestReleasedCommandLine$$' ./cmd/internal/cli/root

test: ## unit tests and one real cluster, as far as this host allows; needs only Go
	@scripts/test quick

test-quick: test

# $(value) keeps make from expanding the $ of a regular expression.
test-flakes: ## repeat the tests of make test, to find those that fail rarely; PACKAGES, TESTS, PART, RUNS and QUICK_RUNS shorten it
	@PACKAGES='$(value PACKAGES)' TESTS='$(value TESTS)' scripts/test flakes

test-all: test-tools ## make test, test-slow and test-clusters; fails if a test ran in none; needs root
	@scripts/test quick slow clusters complete

test-rest: test-tools ## what test-all adds to a finished make test
	@scripts/test slow clusters complete

test-tools: console ## install what test-all needs
	@scripts/install $(TEST_PROGRAMS)

test-slow: test-tools ## the slow unit tests, and more seeds
	@scripts/test slow

test-clusters: test-tools ## whole clusters: faults, upgrades, POSIX, SDKs, the console
	@scripts/test clusters

test-race: test-tools ## the tests of every package that has goroutines, with the race detector
	@RACE=1 scripts/test units clusters

test-race-storage: test-tools ## the unit tests of the storage components, with the race detector
	@RACE=1 PACKAGES='^(chunkserver|fuseclient|internal|metaserver|replication|volumes)' scripts/test units

test-race-controlplane: test-tools ## the unit tests of the control plane, with the race detector
	@RACE=1 PACKAGES='^controlplane' scripts/test units

test-long: ## test-long-local, test-vm, test-kubernetes, test-kubernetes-v2, test-race and the TLA+ model
	@$(MAKE) --no-print-directory --keep-going --jobs 1 test-long-local test-vm test-kubernetes test-kubernetes-v2 test-race
	@if [ -n "$$TLC_JAR" ]; then scripts/install java && scripts/model; else echo "test-long: the TLA+ model was NOT checked; set TLC_JAR (bench/tla/README.md)"; fi

test-long-local: console ## the tests that are too slow for `make test-all`, except those of test-vm and test-kubernetes
	@scripts/install $(TEST_PROGRAMS) pgbench pip3 ssh weed caddy podman docker-debian docker-compose standard-kernel $(KUBERNETES_PROGRAMS)
	@EXCEPT='$(VM_TESTS)|$(KUBERNETES_TESTS)|$(KUBERNETES_V2_TESTS)' scripts/test-long

test-vm-mounts: ## the unit tests of mounts, in a QEMU guest with Linux 6.1
	@scripts/install fusermount3 busybox qemu-system-x86_64 guest-kernel
	@PACKAGES='^fuseclient/(kernel|mountd|mounter|nsmount)' scripts/test guest

test-vm: console test-vm-mounts ## also QEMU guests for proxy, NBD, pause, snapshots; sandboxes under cgroup v2 and in VMs; the package on Debian 13
	@scripts/install $(TEST_PROGRAMS) standard-kernel debian-13
	CGO_ENABLED=0 $(GO) test -tags long -count=1 -v -p 1 -timeout 2h -run '^$(VM_TESTS)$$' ./bench/tests/clients ./bench/tests/e2e ./bench/tests/packaging ./controlplane/node/oci

test-kubernetes: ## the CSI driver and the Helm chart, in a real cluster of two nodes
	@scripts/install $(TEST_PROGRAMS) $(KUBERNETES_PROGRAMS)
	CGO_ENABLED=0 $(GO) test -tags long -count=1 -v -p 1 -parallel 2 -timeout 60m -run '^$(KUBERNETES_TESTS)$$' ./bench/tests/e2e ./bench/tests/clients

test-kubernetes-v2: ## sandboxes and builds on an emulated node that has only cgroup v2
	@scripts/install $(TEST_PROGRAMS) $(KUBERNETES_PROGRAMS) standard-kernel
	CGO_ENABLED=0 $(GO) test -tags long -count=1 -v -timeout 40m -run '^$(KUBERNETES_V2_TESTS)$$' ./bench/tests/clients

chaos: ## seeded faults under load for DURATION (20m); SEED chooses them, FAULTS (a regular expression) limits them
	@scripts/install fusermount3 git fio sqlite3 mkfs.ext4 minio
	CGO_ENABLED=0 $(GO) test -tags long -count=1 -v -timeout 0 -run '^TestChaos$$' ./bench/tests/e2e \
		-chaos.duration $(DURATION) -chaos.seed $(SEED) -chaos.faults '$(FAULTS)'

fuzz: ## every fuzz function for FUZZTIME each
	@FUZZTIME="$(FUZZTIME)" scripts/fuzz

bench: build ## compare a drive, a volume, the FUSE limit and ext4 (flags in BENCH)
	@scripts/install fusermount3 mkfs.ext4 fio git sqlite3 pgbench npm pip3
	bin/agentdrive bench --duration 2s --html bin/bench.html $(BENCH)

figures: build ## measure this build on an idle machine, and write the tables of the manual; FIGURES (a regular expression) selects sections
	@scripts/install fusermount3 mkfs.ext4 fio git sqlite3 pgbench rg node npm python3-venv ip rclone minio weed runc mmdebstrap mkfs.erofs
	CGO_ENABLED=0 $(GO) run ./bench/internal/figures -build '$(VERSION)' -only '$(FIGURES)' $(FIGURES_FLAGS)

generate: ## docs/reference/cli.md from the command table, docs/reference/metrics.md from the source
	$(GO) generate ./...

clean: ## remove what was built
	rm -rf bin dist
