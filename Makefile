# The recipes of the project; each is one command or one script. `make` alone lists them.
.DEFAULT_GOAL := help
.PHONY: help deps build pgo demo test test-all test-new-etcd test-vm bench chaos lint shellcheck examples images package

help: ## Lists these recipes
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## Installs what build, demo, test and bench need, where it is missing
	scripts/deps.sh

build: ## Builds target/release/hearth
	scripts/deps.sh build
	cargo build --release --workspace --bin hearth

pgo: ## Builds target/pgo/hearth: static, and optimised with a profile of the benchmark
	scripts/pgo.sh

demo: ## Shows three nodes that share their work, and one of them killed
	scripts/demo.sh

test: ## Runs the whole suite, on its own container engine and etcd
	scripts/test.sh

test-all: ## Runs the suite with its long tests, then test-new-etcd and test-vm
	scripts/test.sh --all
	scripts/test-new-etcd.sh
	scripts/test-vm.sh

test-vm: ## Installs the package in a virtual machine with systemd, cgroups v2 and firewalls: make test-vm HEARTH_BIN=FILE
	scripts/test-vm.sh

test-new-etcd: ## Runs the tests of the store and the queue on the etcd of Debian unstable
	scripts/test-new-etcd.sh

bench: ## Measures against nginx and the container engine, prints a table
	scripts/bench.sh $(ARGS)

chaos: ## Kills nodes, stores, links and disks under load: make chaos ARGS="--minutes 5 --scenarios all"
	scripts/chaos.sh $(ARGS)

lint: ## Checks format, clippy, docs and scripts, and dependencies where cargo-deny is there
	scripts/lint.sh

shellcheck: ## Checks the scripts alone
	scripts/deps.sh lint
	shellcheck scripts/*.sh scripts/vm/*.sh .ci/run deploy/deb/p*

examples: ## Builds the example functions into target/examples/bin
	scripts/examples.sh

images: ## Builds the images of the example functions: make images ARGS="--docker-host unix:///var/run/docker.sock"
	scripts/images.sh $(ARGS)

package: ## Makes a tarball and a Debian package in target/package
	scripts/package.sh $(ARGS)
