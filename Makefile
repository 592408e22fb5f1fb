# Every target sets up what it needs: the virtual environment .venv, the Python packages, the Rust extension.
PYTHON ?= python3
unexport PYTHONDONTWRITEBYTECODE  # the tests start hundreds of nodes, each twice as fast with cached byte code
VENV   := .venv
BIN    := $(VENV)/bin
RUST   := $(shell find rust/src -name '*.rs') rust/build.rs rust/Cargo.toml rust/Cargo.lock
LOCK   := .ci/constraints.txt
PIP    := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile
BESIDE := --no-print-directory --jobs=3  # for downloads and compilers, which can overlap. `MAKEFLAGS=` lets cargo use all cores.

# Optimizing our own crate would take longer than its tests do without.
CARGO_TEST := cargo test --profile quick --config profile.quick.package.barrel_p2p_native.opt-level=0 --locked --quiet --manifest-path rust/Cargo.toml

# How each stage starts pytest. The markers are in pyproject.toml.
PYTEST               := $(BIN)/python -m pytest
PYTEST_QUICK         := $(PYTEST) -m "not slow"
PYTEST_SLOW_PATH     := TEST_FAST_PATH=off $(PYTEST) -m slow_path
PYTEST_NEWEST_ERLANG := .ci/newest erlang -m newest_erlang
PYTEST_NEWEST_PYTHON := .ci/newest python -m newest_python -k "not postgres"
PYTEST_FREE_THREADED := .ci/newest free-threaded
PYTEST_UPGRADE       := $(PYTEST) -m upgrade
COLLECT              := --collect-only -q > $(VENV)/collect.log 2>&1 || { grep -v '^tests/.*: [0-9]*$$' $(VENV)/collect.log; exit 1; }
logged                = > $(1) 2>&1 || { cat $(1); exit 1; }
CASES_OPTION         := $(if $(filter fewer,$(CASES)),--fewer-cases)
on_pythons            = for python in python3.12 python3.13; do for tests in "slow_path$(if $(CASES_OPTION), and not slow)" free_threaded; do \
                            .ci/newest $$python -m "$$tests" $(1) || exit; done; done
workers               = -n $(or $(WORKERS),$(1)) --dist worksteal

.DEFAULT_GOAL := help
.PHONY: $(shell grep -oE '^[a-z][a-z-]*:' Makefile | tr -d :)

help:
	@$(MAKE) --no-print-directory help-all | sed '/^$$/,$$d'

##@ For everybody

demo: extension  ## Twelve nodes on this machine, step by step (under 30 s once built)
	@$(BIN)/python examples/demo/demo.py

test: extension  ## The quick tests of Python and Rust, and each feature on real nodes (ONLY=pools: all tests of one feature)
ifdef ONLY
	@$(MAKE) $(BESIDE) $(VENV)/.packages erlang-if-root
	$(PYTEST) --only $(ONLY) $(call workers,3)
	@echo "Left out: other features, and tests that lack a program. \`make test-all\` runs them."
else
	@$(MAKE) $(BESIDE) test-rust $(VENV)/.compiled erlang-if-root
	$(PYTEST_QUICK) $(call workers,4)
	@echo "Left out: the slow tests, and those that need Elixir, PostgreSQL or another program. \`make test-all\` runs them."
endif

embeddings: extension $(VENV)/.embeddings  ## Serve a real model: a FastAPI front end and two workers (PORT=8000; ELIXIR=1 adds a call from Elixir)
	@$(BIN)/python examples/embeddings/run.py $(if $(ELIXIR),--elixir) $(if $(PORT),--port $(PORT))

setup: extension $(VENV)/.packages  ## Make .venv, with the extension and all tools of development

check: setup  ## Run this before each commit: linters, quick tests, and whether each stage of CI can start (some three minutes)
	@.ci/run lint test-quick collect

lint: lint-python lint-rust  ## ruff, mypy --strict, stubtest, rustfmt, clippy

format: setup  ## Format Python and Rust
	$(BIN)/ruff check --fix . ; $(BIN)/ruff format . ; cargo fmt --manifest-path rust/Cargo.toml ; cargo fmt --manifest-path rust/fuzz/Cargo.toml

docs: $(VENV)/.packages $(VENV)/.docs  ## Build the documentation into site/, warnings are errors (`.venv/bin/zensical serve` shows it)
	@# Only Zensical's own files: its --clean would also remove the releases and tools in .cache
	@rm -f .cache/[0-9]* .cache/autorefs.json .cache/mkdocstrings.json .cache/objects.inv
	$(BIN)/zensical build --strict
	$(BIN)/python docs/llms.py
	@! grep -rlzP '<blockquote>\s*<blockquote>' site || { echo "These pages have an example that became nested quotations."; exit 1; }

clean:  ## Remove .venv, the builds, the website and the cached releases and tools
	rm -rf $(VENV) .cache site dist src/barrel_p2p/_native*.so rust/target rust/fuzz/target rust/fuzz/corpus rust/fuzz/artifacts

help-all:  ## List all targets: more tests, simulations, benchmarks and releases
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } /^[a-z-]+:.*## / { printf "  %-16s%s\n", $$1, $$2 }' Makefile

##@ More tests

test-all: test test-slow  ## `make test`, and then the slow tests. As root, it installs their programs

test-quick: setup  ## Only the Python tests of `make test`
	@$(PYTEST_QUICK) $(call workers,4)

test-slow-path: setup programs  ## The tests of processes and calls with the fast path off, so that its twins in Python do all the work
	@$(PYTEST_SLOW_PATH) $(call workers,6)

test-allocator: setup  ## The codec's quick tests with Python's debug allocator, which finds memory errors of unsafe Rust
	PYTHONMALLOC=debug $(PYTEST_QUICK) tests/unit/term

test-torch: extension  ## The manual's recipe for tensors, with PyTorch of conda-forge (needs micromamba)
	.ci/newest torch tests/unit/term/test_tensors.py

test-newest: test-newest-erlang test-newest-python  ## Tests with the newest Erlang, Elixir and Python of conda-forge (needs micromamba)

test-threads: free-threaded  ## clippy and the tests of threads, on Python 3.14t with the GIL off (Linux, needs micromamba)
	.ci/newest cargo clippy --profile quick -- -D warnings
	$(PYTEST_FREE_THREADED) -m free_threaded $(call workers,2)

test-pythons: setup programs newest  ## The tests of processes, calls and threads on Python 3.12 and 3.13, whose asyncio differs inside (needs micromamba)
	$(call on_pythons,$(CASES_OPTION) $(call workers,2))

test-free-threaded: test-threads  ## `make test-threads`, and then the quick tests on that Python, except simulations and properties without threads
	$(PYTEST_FREE_THREADED) -m "not slow" $(call workers,4)

test-upgrade: releases erlang postgres  ## The files of every release; the programs and a rolling upgrade of the last one (TEST_ALL_RELEASES=1 builds all)
	@$(PYTEST_UPGRADE) $(CASES_OPTION) $(call workers,3)

upgrade-fixtures: setup postgres  ## Let the releases write the missing archives of tests/upgrade/fixtures
	TEST_WRITE_FIXTURES=1 $(PYTEST_UPGRADE) -k fixture

test-released: releases postgres  ## The last release's own tests of its public API, on today's code
	@$(BIN)/python tests/upgrade/released.py $(call workers,4)

test-windows: setup erlang  ## Under Wine: the demo, the portable tests, and clusters of Windows and Linux nodes (root only)
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32
	@.ci/wine install
	@.ci/wine develop
	.ci/wine python examples/demo/demo.py
	.ci/wine python -m pytest -m portable -rsfE
	.ci/wine run $(PYTEST) -m wine

test-as-user: setup programs  ## The Python tests of `make test-all` for a user without root, on the system's own Python (root only)
	.ci/as-user /usr/bin/python3 -m "not large" $(call workers,6)

test-tools: setup programs  ## The slow tests of the benchmark's programs and of the models. Run them when you change these
	@$(PYTEST) -m tools $(call workers,3)

collect: setup $(VENV)/.quick  ## Load each stage of .ci/run in its own environment, and run nothing (needs micromamba)
	@$(PYTEST) $(COLLECT)
	@PYTHONPATH=src $(VENV)/quick/bin/python -m pytest -m "not slow" $(COLLECT)
	@$(PYTEST_SLOW_PATH) $(COLLECT)
	@$(PYTEST_UPGRADE) $(COLLECT)
	@$(BIN)/python -c "import runpy; runpy.run_path('examples/demo/demo.py')"
	@$(BIN)/python rust/fuzz/run.py --help > /dev/null
	@$(BIN)/python -m benchmarks messages --help > /dev/null
	@.ci/newest install
	@$(PYTEST_NEWEST_ERLANG) $(COLLECT)
	@$(PYTEST_NEWEST_PYTHON) $(COLLECT)
	@$(call on_pythons,$(COLLECT))
	@.ci/newest build quick
	@$(PYTEST_FREE_THREADED) -m free_threaded $(COLLECT)

fuzz: setup  ## New random examples for all property tests, then libFuzzer (FUZZ_SECONDS=300 for each target)
	HYPOTHESIS_PROFILE=fuzz $(BIN)/python -m pytest --timeout=0 -n auto -m hypothesis
	$(BIN)/python rust/fuzz/run.py --seconds $(or $(FUZZ_SECONDS),300)

fuzz-quick: setup  ## libFuzzer for some ten seconds a target, on the same inputs each time
	$(BIN)/python rust/fuzz/run.py --quick

mutate: setup $(VENV)/.mutate  ## Small changes to a module that no test notices (MODULE=election MINUTES=10 WORKERS=1 TESTS=...)
	$(BIN)/python .ci/mutate.py $(or $(MODULE),$(error name a module, as in: make mutate MODULE=election)) \
	    $(if $(MINUTES),--minutes $(MINUTES)) $(if $(WORKERS),--workers $(WORKERS)) $(if $(TESTS),--tests $(TESTS))

##@ Simulations and faults

sim: setup  ## Simulated clusters of the protocol machines, faults included: the standard scenarios, as a table
	$(BIN)/barrel sim --all

sim-large: setup  ## The simulated tests that are too large for `make test-all` (some ten minutes of CPU time)
	$(PYTEST) -m large $(call workers,auto)

sim-long: setup  ## The long forms, for a release: 200 whole nodes, a day beside a malicious member, 200 races for global names (some 90 minutes of CPU time)
	$(BIN)/barrel sim services --nodes 200
	$(BIN)/barrel sim tests/simulation/overlay/malicious_day.toml
	TEST_NODES=100 TEST_SEEDS=200 $(PYTEST) -n auto tests/simulation/membership/test_distant_nodes.py tests/simulation/global_names/test_global_names.py

sim-seeds: setup  ## All seeds of the random stories, of which CI runs only the first (some fifteen minutes of CPU time)
	TEST_SEEDS=release $(PYTEST) -n auto $$(grep -rl --include='test_*.py' for_release= tests)

sim-shifts: setup  ## The simulated tests with other seeds and names; counts the failures of each (SHIFTS="1 3"; QUICK=1 leaves out the slow tests)
	PYTHONPATH=tests $(BIN)/python -m harness.shift_sweep $(or $(SHIFTS),1 3) $(if $(QUICK),-m "not slow") $(call workers,auto) tests/simulation \
	    $$(grep -rlE --include='test_*.py' 'World\b|harness\.(stories|shifts)' tests/unit tests/property tests/guarantees tests/workloads)

sim-sick: setup  ## Each feature beside a sick node, and after random faults (SEEDS=200: some twenty minutes of CPU time)
	TEST_SEEDS=$(or $(SEEDS),200) $(PYTEST) -n auto tests/simulation/membership/test_sick_node.py

alerts: setup postgres  ## The alerts of the manual on a real Prometheus, beside a rolling update and failures (some three minutes)
	@command -v prometheus > /dev/null || .ci/install-debian Prometheus prometheus
	TEST_NO_SKIPS=1 $(PYTEST) tests/cluster/observe/test_alerts.py $(call workers,3)

sim-recovery: setup  ## Pools and entities after a passing disturbance (SEEDS=200: some ten minutes of CPU time)
	TEST_SEEDS=$(or $(SEEDS),200) $(PYTEST) -n auto tests/simulation/overload/test_recovery.py

oracle: setup newest  ## Random scripts on real OTP and on this library, which must not differ (SEEDS=1000 FIRST_SEED=0: some ten minutes)
	TEST_SEEDS=$(or $(SEEDS),1000) TEST_FIRST_SEED=$(or $(FIRST_SEED),0) .ci/newest erlang tests/interop/test_oracle.py $(call workers,2)

workloads: setup  ## Clusters that work hard and have no faults, with their counts and budgets (SEEDS=1; as root, on real nodes too)
	TEST_SEEDS=$(or $(SEEDS),1) $(PYTEST) -rP --show-capture=stdout $(call workers,auto) tests/workloads

sim-states: setup  ## Saved states on simulated hosts with random faults (SEEDS=2000: some three hours of CPU time)
	TEST_SEEDS=$(or $(SEEDS),2000) $(BIN)/python -m pytest -n auto tests/simulation/storage/test_histories.py

kill-maps: setup  ## Kill all nodes with SIGKILL fifty times in the middle of acknowledged puts (some ten minutes)
	TEST_KILLS=50 $(BIN)/python -m pytest --timeout 1200 tests/cluster/maps/test_maps_kept.py -k "survive_kill_9 or killed_in_mid_write"

chaos: setup  ## Break real nodes as a seed says, and check what they went through (root only; SEED=7 NODES=5 MINUTES=1)
	PYTHONPATH=tests $(BIN)/python -m chaos.run $(if $(SEED),--seed $(SEED)) $(if $(NODES),--nodes $(NODES)) \
	    $(if $(MINUTES),--minutes $(MINUTES))

chaos-entities: setup postgres  ## Append to lists on real hosts while things break (root only; SEED=1 MINUTES=5 STORE=embedded LOAD=1)
	PYTHONPATH=tests $(BIN)/python -m chaos.entities.run $(if $(SEED),--seed $(SEED)) $(if $(MINUTES),--minutes $(MINUTES)) \
	    $(if $(STORE),--store $(STORE)) $(if $(HOST_PYTHON),--python $(HOST_PYTHON)) $(if $(ONLY),--only $(ONLY)) \
	    $(if $(filter-out 0,$(LOAD)),--load)

chaos-mixed: setup  ## Random stories on real nodes of both libraries (root only; needs OTP 27 and the Erlang library in ERL_LIBS; SEEDS="1 2 3" BLAME=1)
	PYTHONPATH=tests unshare --net sh -c 'ip link set lo up && exec "$$@"' - $(BIN)/python -m chaos.mixed.run \
	    $(or $(SEEDS),$$(seq 20)) $(if $(ONLY),--only $(ONLY)) $(if $(BLAME),--blame)

chaos-times: setup  ## How soon each kind of fault is noticed and healed, as a table (root only, some ten minutes)
	PYTHONPATH=tests $(BIN)/python -m chaos.times

soak: setup  ## Real nodes with steady churn of keys, names and clients; nothing may grow (Linux; MINUTES=60)
	PYTHONPATH=tests $(BIN)/python -m soak.run $(if $(MINUTES),--minutes $(MINUTES))

pubsub-million: setup  ## A million published messages to three hosts, of which one pauses (root only)
	TEST_PUBSUB_MESSAGES=1000000 $(BIN)/python -m pytest tests/guarantees/test_pubsub.py -k long_stream

##@ Benchmarks

optimized: $(VENV)/.optimized  ## Build the extension as fast as that of a wheel, with a profile (five to fifteen minutes)

bench: optimized bench-rivals  ## Messages beside OTP, between machines (as root) and on loopback (some eight minutes); writes benchmarks/results
	$(BIN)/python -m benchmarks messages

bench-hosts: optimized bench-rivals  ## Only the table between machines, with its targets (some five minutes)
	$(BIN)/python -m benchmarks messages --table hosts

bench-one-core: optimized bench-rivals  ## The table of loopback on one core, to see what a slow machine does to the ratios
	$(BIN)/python -m benchmarks messages --one-core

bench-quick: optimized erlang  ## A short run beside the rivals that are installed, compared with the committed results as ratios
	$(BIN)/python -m benchmarks messages --quick

bench-peers: optimized $(VENV)/.python3.13  ## Calls, messages and failure detection beside zenoh, Pulsing, casty and xoscar (some four minutes; needs micromamba)
	PYTHONPATH=src $(VENV)/python3.13/bin/python -m benchmarks peers

bench-streams: optimized  ## Byte streams beside TLS, and a forwarded port beside ssh -L if sshd is installed (as root, under three minutes)
	$(BIN)/python -m benchmarks streams

bench-pool: optimized bench-rivals  ## Calls to a pool of three workers beside gRPC and NATS, also under load and in a failover (some twelve minutes)
	$(BIN)/python -m benchmarks pool
	$(BIN)/python -m benchmarks failover

bench-payloads: optimized erlang $(VENV)/.rivals $(VENV)/.newest-rivals  ## Calls with records beside pickle, msgspec and gRPC (some three minutes)
	$(BIN)/python -m benchmarks payloads

bench-tables: optimized newest  ## Maps, the registry and broadcasts on three hosts, beside Mnesia and pg (some five minutes)
	$(BIN)/python -m benchmarks tables

bench-paths: optimized erlang $(VENV)/.rivals  ## Slow and lossy paths, beside TCP with CUBIC and with BBR, and beside gRPC (root only, some fifteen minutes)
	$(BIN)/python -m benchmarks paths
	$(BIN)/python -m benchmarks short-call

bench-durable: optimized postgres restate  ## Durable calls beside replicated PostgreSQL and Restate (under three minutes)
	$(BIN)/python -m benchmarks durable

bench-jobs: optimized bench-rivals  ## Background jobs beside Celery on Redis, and the cost of a reminder (some five minutes)
	$(BIN)/python -m benchmarks jobs

bench-channels: optimized bench-rivals  ## group_send of Django Channels beside channels_redis (some 90 seconds)
	$(BIN)/python -m benchmarks group_send

bench-threads: optimized $(VENV)/.python3.14  ## A server that computes in threads with and without the GIL, and with offload (under two minutes; needs micromamba)
	$(MAKE) free-threaded PROFILE=release
	$(BIN)/python -m benchmarks threads

bench-widths: optimized bench-rivals  ## Over a hundred operations at two sizes, beside references (some fifteen minutes; ONLY=locks,maps)
	$(BIN)/python -m benchmarks widths $(if $(ONLY),--only $(ONLY))

bench-handover: optimized  ## One of three hosts stops with 40,000 live entities, under light load (some two minutes)
	$(BIN)/python -m benchmarks handover

bench-load: optimized postgres  ## Three hosts at three times their capacity (some ten minutes; ONLY=embedded-new-1 takes one)
	$(BIN)/python -m benchmarks load $(if $(ONLY),--only $(ONLY))

##@ A release

release-check:  ## All checks of a release (root only, some hours)
	TEST_ALL_RELEASES=1 CASES=all .ci/run
	.ci/run audit docs test-released test-newest-python test-free-threaded test-as-user test-windows test-tools test-torch test-allocator alerts fuzz-quick fuzz oracle sim sim-large sim-long sim-seeds sim-shifts sim-sick sim-recovery chaos
	$(MAKE) sim-shifts SHIFTS="4 20" QUICK=1
	$(MAKE) workloads SEEDS=50
	for seed in 1 2 3 4 5; do $(MAKE) chaos-entities SEED=$$seed || exit; done
	$(MAKE) optimized
	for loop in asyncio uvloop; do TEST_LOOP=$$loop $(MAKE) test test-slow-real-time || exit; done

lock: setup  ## Lock the versions of the development tools, after a change of pyproject.toml (UPGRADE=1 takes the newest)
	@$(PIP) uv
	$(BIN)/uv pip compile --quiet --universal --python-version 3.11 --no-annotate --custom-compile-command "make lock" \
	    $(addprefix --extra ,dev docs mutate wheel) --group companions --group embeddings $(if $(UPGRADE),--upgrade) --output-file $(LOCK) pyproject.toml

notices:  ## Collect the licenses of the crates for the wheels, after a change of rust/Cargo.lock
	cargo install --quiet --locked --debug --root .cache/tools cargo-bundle-licenses
	$(PYTHON) .ci/notices.py .cache/tools/bin/cargo-bundle-licenses

audit: setup  ## Known vulnerabilities of the Rust and Python packages, from the databases of RustSec and PyPI
	@command -v cargo-audit >/dev/null || cargo install --locked cargo-audit
	cargo audit --file rust/Cargo.lock
	cargo audit --file rust/fuzz/Cargo.lock
	$(PIP) pip-audit
	@# Without --strict, a package that the database doesn't know would pass.
	$(BIN)/pip-audit --strict --no-deps --disable-pip -r $(LOCK)

wheel: $(VENV)/.wheel  ## Build wheels for PyPI into dist/, and try them (some twenty minutes; MACHINES="x86_64 x86_64t aarch64", also musl macos windows source, or all)
	$(BIN)/python .ci/wheel.py

# Parts of the targets above. With `make --keep-going`, one part that fails doesn't hide the next.

lint-python: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/python -m mypy.stubtest barrel_p2p._native --mypy-config-file pyproject.toml

lint-rust: setup
	cargo fmt --check --manifest-path rust/Cargo.toml
	cargo clippy --locked --profile quick --all-targets --manifest-path rust/Cargo.toml -- -D warnings
	cargo fmt --check --manifest-path rust/fuzz/Cargo.toml
	@# clippy links nothing, so it is spared the build of libFuzzer
	CUSTOM_LIBFUZZER_PATH=/dev/null cargo clippy --locked --release --manifest-path rust/fuzz/Cargo.toml --target-dir rust/target -- -D warnings

test-rust: $(VENV)/.built
	MAKEFLAGS= $(CARGO_TEST)

build-rust-tests: extension
	$(CARGO_TEST) --no-run

test-slow: test-slow-cpu-bound test-slow-real-time

test-slow-cpu-bound: setup programs
	$(CARGO_TEST) -- --ignored
	$(PYTEST) -m "cpu_bound and slow and not large" $(CASES_OPTION) $(call workers,auto)

test-slow-real-time: setup programs  # Without the costly tests, most only wait, so more workers fit.
	$(PYTEST) -m "slow and not cpu_bound" $(CASES_OPTION) $(call workers,$(if $(CASES_OPTION),6,4))

test-newest-erlang: setup newest
	$(PYTEST_NEWEST_ERLANG) $(CASES_OPTION) $(call workers,4)

test-newest-python: setup newest
	$(PYTEST_NEWEST_PYTHON) $(call workers,4)

# What the targets above need.

tools: programs newest

newest:
	@.ci/newest install

free-threaded: setup newest
	@MAKEFLAGS= .ci/newest build $(or $(PROFILE),quick)

releases: setup
	@$(BIN)/python tests/upgrade/releases.py

extension:
	@.ci/check-tools "$(PYTHON)"
	@$(MAKE) $(BESIDE) --silent $(VENV)/.built

$(VENV)/.created:
	@.ci/check-tools "$(PYTHON)"
	@$(BIN)/python -c "import tomllib" 2> /dev/null || rm -rf $(VENV)  # one of an older Python would keep that Python
	@echo "making $(VENV)"
	@$(PYTHON) -m venv $(VENV)
	@touch $@

$(VENV)/.core: pyproject.toml $(LOCK) | $(VENV)/.created
	@$(BIN)/python .ci/requirements.py build dependencies > $(VENV)/core.txt
	@$(PIP) -c $(LOCK) -r $(VENV)/core.txt
	@touch $@

$(VENV)/.packages: $(VENV)/.core
	@echo "installing the tools of development into $(VENV)"
	@$(BIN)/python .ci/requirements.py dependencies dev companions embeddings > $(VENV)/requirements.txt
	@$(PIP) -c $(LOCK) -r $(VENV)/requirements.txt
	@touch $@ $(VENV)/.test $(VENV)/.embeddings

rust/target/.c-libraries:  # They need no Python package, so they compile while pip works.
	@echo "building the C libraries of the extension (the first build takes one to three minutes in all)"
	@mkdir -p $(@D)
	@MAKEFLAGS= cargo build --profile quick --locked --manifest-path rust/Cargo.toml -p aws-lc-sys -p libsqlite3-sys $(call logged,$(@D)/c-libraries.log)
	@touch $@

$(VENV)/.built: $(RUST) THIRD-PARTY-NOTICES | $(VENV)/.core rust/target/.c-libraries
	@echo "building the Rust extension (its progress is in $(VENV)/build.log)"
	@rm -f $(VENV)/.optimized
	@MAKEFLAGS= PIP_QUIET=1 $(BIN)/maturin develop --profile quick --locked $(call logged,$(VENV)/build.log)
	@touch $@

$(VENV)/.compiled: | $(VENV)/.test  # else all workers would compile the same tests at the same time
	@$(PYTEST_QUICK) $(COLLECT)
	@touch $@

$(VENV)/.quick: $(VENV)/.core  # only the packages of `make test`, because those of development would hide a missing one
	@$(BIN)/python -m venv --clear --without-pip $(VENV)/quick
	@$(BIN)/python .ci/requirements.py dependencies test > $(VENV)/quick.txt
	@PIP_PYTHON=$(VENV)/quick/bin/python $(PIP) -c $(LOCK) -r $(VENV)/quick.txt
	@touch $@

$(VENV)/.optimized: $(VENV)/.packages $(RUST) .ci/train.py
	@echo "building the Rust extension with profile-guided optimization (five to fifteen minutes)"
	@rm -f $(VENV)/.built
	@! command -v rustup > /dev/null || rustup -q component add llvm-tools
	@$(BIN)/maturin develop --pgo --locked $(call logged,$(VENV)/build.log)
	@touch $(VENV)/.built $@

erlang:
	@.ci/install-programs Erlang Elixir iproute2

erlang-if-root:
	@[ "$$(id -u)" -ne 0 ] || .ci/install-programs Erlang || true

postgres:
	@.ci/install-programs PostgreSQL PgBouncer

programs:  # only root can install them; the tests that lack one are skipped, and counted at the end
	@[ "$$(id -u)" -ne 0 ] || .ci/install-programs || true

$(addprefix $(VENV)/.,docs embeddings mutate test wheel): $(VENV)/.%: $(VENV)/.core
	@echo "installing the packages for \`make $*\` into $(VENV)"
	@$(BIN)/python .ci/requirements.py $* > $(VENV)/$*.txt
	@$(PIP) -c $(LOCK) -r $(VENV)/$*.txt
	@touch $@

bench-rivals: erlang $(VENV)/.rivals
	@.ci/newest install || echo "the rival is the Erlang of the PATH"
	@(PATH="$$PATH:/usr/sbin"; command -v nats-server && command -v redis-server && command -v sshd) >/dev/null || \
	    ./.ci/install-debian "NATS, Redis and OpenSSH" nats-server redis-server openssh-server || echo "the benchmark goes on without them"

restate: $(VENV)/.rivals  # without the install scripts, which would send analytics
	@npm install --prefix .cache/restate --silent --ignore-scripts --no-audit --no-fund @restatedev/restate-server@1.8.1 \
	    || echo "the benchmark goes on without Restate, which needs npm"

$(VENV)/.newest-rivals: $(VENV)/.packages | newest  # apart from the packages that the tests of the newest Python have
	$(or $(TEST_NEWEST),.cache/newest)/python/bin/python -m venv --clear --system-site-packages --without-pip $(VENV)/newest
	$(VENV)/newest/bin/python -m pip install --quiet --only-binary :all: numpy pydantic grpcio protobuf \
	    && touch $@ || rm -r $(VENV)/newest

$(VENV)/.python3.13: RIVALS := peers
$(VENV)/.python3.%: pyproject.toml | $(VENV)/.created  # for a benchmark that needs a certain Python
	@echo "installing Python 3.$* from conda-forge into $(VENV)/python3.$*"
	@rm -rf $(VENV)/python3.$*
	@micromamba create --yes --quiet --prefix $(abspath $(VENV))/python3.$* --override-channels --channel conda-forge python-gil=3.$* pip
	@$(BIN)/python .ci/requirements.py dependencies uvloop $(RIVALS) > $(VENV)/python3.$*.txt
	@$(VENV)/python3.$*/bin/python -m pip install --quiet --root-user-action ignore --only-binary :all: -r $(VENV)/python3.$*.txt
	@touch $@

$(VENV)/.rivals: pyproject.toml $(VENV)/.packages  # where they can't be had, the benchmark names them and goes on
	@echo "installing the rivals of the benchmark into $(VENV)"
	@$(BIN)/python .ci/requirements.py bench > $(VENV)/rivals.txt
	@$(PIP) -r $(VENV)/rivals.txt \
	    && touch $@ || echo "not all rivals could be installed"
