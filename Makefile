# The one command surface. `make demo` and `make test` need nothing before them.
#
# Targets for development run through scripts/dev, which avoids compiling RocksDB. Those that measure, package or build
# earlier releases depend on `setup`, and link the static library that users get.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help setup demo bank dist test test-all test-rust test-docs test-python test-real test-long test-long-soak \
	test-long-campaigns test-long-command test-long-network test-long-autoscaling test-long-waves test-long-mission \
	test-long-repetitions test-released test-upgrade test-dist mission golden chaos measure scale bench bench-quick \
	bench-jobs bench-python bench-guard check check-format check-lints check-docs check-licences check-scripts check-api \
	check-fresh check-platforms audit api fix
# The tests must not compete with each other.
.NOTPARALLEL:

WHOLE := --workspace --all-features
TARGET = $(shell bash -c 'source scripts/tools.sh; target_directory')
# Released commits, oldest first: programs written for any of them go on compiling and working.
RELEASES := c205d37 2a3b924 ca39c9c f4bc557
# The oldest commit that can share a cluster with this one.
BASELINE := 771f62a
# Packages outside the workspace.
OTHERS := benches examples/deploy/check scripts/list-api
BENCH_JOBS_TOOLS := @scripts/setup unshare:util-linux ip:iproute2; \
	scripts/ray-and-dask || echo "bench: skipping the comparison with Ray and Dask" >&2
BENCH_JOBS := cd benches && cargo run --locked --release --bin jobs --
# The build of the other benchmarks includes this program, so `cargo run` would compile the library a second time.
BENCH_BUILT_JOBS := source scripts/tools.sh; cd benches && cargo bench --locked --bench shapes --no-run && \
	"$$(target_directory)/release/jobs"
WITH_WHEEL := --python ../dist/*.whl
BENCH_SHAPES := source scripts/tools.sh; cd benches && cargo bench --locked --bench shapes --
# Where `make bench` saves its raw samples: an absolute path outside the repository.
SAMPLES ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/standin/bench-samples

help: ## lists the commands
	@grep -E '^[a-z%-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z%-]+):[^#]*## (.*)/make \1\t\2/'

setup: ## installs or lists missing packages, and builds the static RocksDB for plain cargo and for installing
	@scripts/setup
	@scripts/rocksdb
	@scripts/share-build

demo: ## runs PageRank on eleven processes, and kills one of them (ARGS="--help" for its options)
	@scripts/dev cargo build --locked --config .config/demo.toml --package pagerank --package shared-features \
		--no-default-features --bin pagerank
	$(TARGET)/debug/pagerank $(or $(ARGS),--kill worker-7@20 --pace 200)

bank: ## runs transfers between accounts while peers are killed at random (ARGS="--help" for its options)
	scripts/dev cargo build --locked $(WHOLE) --bin bank
	$(TARGET)/debug/bank $(ARGS)

dist: ## writes a wheel and an archive of the command to dist/ (needs micromamba)
	@scripts/setup
	@scripts/share-build
	@scripts/dist
	@scripts/share-build

test: ## runs the library's unit tests, quick simulations and four end-to-end tests (ONE=text: any Rust test by name)
	@scripts/dev scripts/test $(if $(ONE),one $(ONE),default)
ifndef ONE
	@scripts/dev scripts/test-python --quick
endif

test-all: ## runs every test and check of CI; some need root
	@scripts/test-all

test-rust: ## runs the Rust tests that take seconds each, including those of chaos and those that need a tool
	@scripts/dev scripts/test rust $(ONE)

test-docs: ## runs the programs in the documentation (ONE=text selects them by file or item)
	scripts/dev cargo test --locked --doc --quiet --no-fail-fast -- --test-threads 6 $(ONE)

test-python: ## runs the tests of the Python package (ONE=text as for test)
	@scripts/dev scripts/test-python $(if $(ONE),-k $(ONE))

test-real: ## runs the cluster tests with real networking and disks, and the examples
	@STANDIN_REAL=1 scripts/dev scripts/test real $(ONE)
ifndef ONE
	cargo test --locked --manifest-path examples/deploy/check/Cargo.toml
endif

test-released: ## runs the documented programs and examples of all releases against the current library
	@scripts/dev scripts/released $(RELEASES)

ifdef ONE
test-long:
	@scripts/dev scripts/test long $(ONE)
else
test-long: setup test-long-soak test-long-campaigns test-long-command test-long-network test-long-autoscaling
test-long: test-long-repetitions test-long-waves test-long-mission $(RELEASES:%=test-long-release-%) test-upgrade
endif
test-long: ## runs test-upgrade and all test-long-... parts, each of which takes under an hour (ONE=text as for test)

test-long-soak: ## runs the soak tests of the library and the Python package, and the benchmarks' unit tests
	@scripts/dev scripts/test long-soak soak_
	@TESTED_SEEDS=1..21 TESTED_JOBLIB=all scripts/dev scripts/test-python -k "random_faults or random_edits or own_tests"
	scripts/dev cargo test --locked --manifest-path benches/Cargo.toml --lib --bins

test-long-campaigns: ## runs the simulations of chaos with more seeds and injected bugs
	@STANDIN_REAL=1 scripts/dev scripts/test campaigns chaos::everyday

test-long-repetitions: ## runs the simulated cluster tests, and repeats their random cases more often
	@STANDIN_THOROUGH=1 scripts/dev scripts/test repetitions raft-tests::

test-long-command: setup ## runs the slow tests of the command: on ssh hosts, and under systemd, Slurm and Kubernetes
	@scripts/dev scripts/test long standin::evening

test-long-network: ## runs jobs in network namespaces, with outages, bad links and changing addresses
	@scripts/dev scripts/test long-network proc::namespaces

test-long-autoscaling: ## replaces one of eleven machines every minute, for half an hour
	@scripts/dev scripts/test long one_of_eleven_identical_machines_is_replaced

test-long-waves: ## destroys machines in random waves, for half an hour
	@scripts/dev scripts/test long an_unattended_job_survives_random_waves

test-long-mission: ## runs the job of "make mission" for 40 minutes
	@STANDIN_MISSION_MINUTES=40 scripts/dev scripts/test long the_mission_succeeds

test-long-release-%: ## runs the cluster tests of the release with this commit against the current library
	@scripts/dev scripts/released --tests $*

test-upgrade: setup ## upgrades real processes from the baseline and from earlier releases
	@scripts/test long compatibility::binaries

mission: ## runs a job of two hours on machines that live for ten minutes on average
	@scripts/dev scripts/test long the_mission_succeeds

test-dist: dist ## runs the tests of the Python package on the files in dist/, and installs it from a git URL
	@scripts/test-python --dist

golden: setup ## records the data directories of a release (RELEASE=commit); see raft-tests/data/README.md
	$(if $(RELEASE),,$(error name the release: make golden RELEASE=commit))
	$(if $(wildcard raft-tests/data/$(RELEASE)/*.tar.zst),$(error $(RELEASE) is recorded already))
	@scripts/setup zstd /usr/sbin/sshd:openssh-server ssh:openssh-client
	@STANDIN_GOLDEN=$(RELEASE) scripts/test golden record_
	@STANDIN_GOLDEN=$(RELEASE) scripts/test-python tests/record_release.py

chaos: setup ## injects faults into simulated and real clusters for 15 minutes (seeds: SEEDS=A..B, SEED=N)
	cargo build --locked --release $(WHOLE) --bin chaos
	$(TARGET)/release/chaos sim --wall-minutes 6 --seeds $(or $(SEEDS),0..100000)
	$(TARGET)/release/chaos sim --wall-minutes 2 --seeds $(or $(SEEDS),0..100000) --profile combined --seconds 12
	$(TARGET)/release/chaos sim --wall-minutes 1 --seeds $(or $(SEEDS),0..100000) --profile jobs --seconds 30
	$(TARGET)/release/chaos sim --seeds $(or $(SEEDS),0..50) --profile cancelled --seconds 15
	$(TARGET)/release/chaos programs --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos scopes --seeds $(or $(SEEDS),0..100)
	$(TARGET)/release/chaos edits --seeds $(or $(SEEDS),0..300)
	$(TARGET)/release/chaos data --seeds $(or $(SEEDS),0..30)
	$(TARGET)/release/chaos departures --seeds $(or $(SEEDS),0..50)
	$(TARGET)/release/chaos directed --seeds $(or $(SEEDS),0..50)
	$(TARGET)/release/chaos majority --seeds $(or $(SEEDS),0..300)
	$(TARGET)/release/chaos slow --seeds $(or $(SEEDS),0..108)
	$(TARGET)/release/chaos stalls --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos autoscale --seeds $(or $(SEEDS),0..500)
	$(TARGET)/release/chaos upgrade --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos savepoints --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos run --minutes 6 --seed $(or $(SEED),1) --out $(TARGET)/chaos-run-$$(date +%s)

measure: setup ## measures idle CPU use, recovery times and the cost of reliability (ONE=name runs one measurement)
	@scripts/test measure --release $(or $(ONE),measure_)

scale: setup ## measures 30 processes, 100,000 actors and a 1 GB state, and rewrites docs/reference/scale.md (8 minutes once built)
	@STANDIN_REWRITE=1 scripts/test scale --release $(or $(ONE),proc::scale)

bench: setup dist ## runs all benchmarks and writes benches/RESULTS.md (about 30 minutes; SAMPLES=dir for the raw samples)
	@source scripts/tools.sh; use_unpacked etcd etcd-server || echo "bench: skipping the comparison with etcd" >&2
	$(BENCH_JOBS_TOOLS)
	$(BENCH_BUILT_JOBS) --save "$(SAMPLES)"
	$(BENCH_BUILT_JOBS) $(WITH_WHEEL) --save "$(SAMPLES)"
	$(BENCH_SHAPES) all --save "$(SAMPLES)" --out .

bench-quick: setup ## runs one smaller round of all Rust benchmarks, and only prints the results (about 7 minutes)
	$(BENCH_SHAPES) all --quick
	$(BENCH_JOBS_TOOLS)
	$(BENCH_BUILT_JOBS) --quick

bench-jobs: setup ## benchmarks only whole jobs and recovery, beside Ray and Dask (about 10 minutes; 5 with ARGS=--quick)
	$(BENCH_JOBS_TOOLS)
	$(BENCH_JOBS) $(ARGS)

bench-python: setup dist ## benchmarks only Python jobs, beside Ray, Dask and joblib (about 10 minutes)
	$(BENCH_JOBS_TOOLS)
	$(BENCH_JOBS) $(WITH_WHEEL) $(ARGS)

bench-guard: setup ## fails if a hot path exceeds benches/instructions.json by 5% (ARGS=--renew updates the file)
	@scripts/setup valgrind
	cd benches && cargo run --locked --release --quiet --bin guard -- $(ARGS)

check: check-format check-scripts check-licences check-lints check-docs check-api ## runs all check-... targets except check-fresh and check-platforms

check-format: ## checks that the Rust code is formatted
	cargo fmt --all -- --check
	for package in $(OTHERS); do cargo fmt --manifest-path $$package/Cargo.toml -- --check; done

check-scripts: ## runs shellcheck, ruff, mypy and actionlint on the scripts and the workflow
	@scripts/check scripts

check-licences: ## checks that all dependencies have permissive licences and come from allowed sources
	@scripts/check licences

check-lints: ## checks that clippy has no warnings, including in tests
	scripts/dev cargo clippy --locked $(WHOLE) --all-targets -- -D warnings
	for package in $(OTHERS); do scripts/dev cargo clippy --locked --manifest-path $$package/Cargo.toml --all-targets -- -D warnings; done

check-docs: ## checks that rustdoc has no warnings
	RUSTDOCFLAGS="-D warnings" scripts/dev cargo doc --locked $(WHOLE) --no-deps

check-api: ## checks that the public API matches docs/api.txt and is compatible with the last release
	@scripts/dev scripts/api check $(lastword $(RELEASES))

check-fresh: ## checks that the library compiles with the newest versions of its dependencies, as in a new project
	@scripts/dev scripts/check fresh

check-platforms: ## type-checks the library and command for macOS, and the client for Windows (TARGETS=... for others)
	@scripts/setup
	@scripts/check-platforms $(TARGETS)

audit: ## checks that no dependency has a security advisory (downloads the advisory database)
	@scripts/check advisories

api: ## writes docs/api.txt, after a deliberate change of the public API
	@scripts/dev scripts/api write

fix: ## formats the code, and applies clippy's automatic fixes
	scripts/dev cargo clippy --locked $(WHOLE) --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	for package in $(OTHERS); do cargo fmt --manifest-path $$package/Cargo.toml; done
