# Runs three servers on this machine. `make start-cluster` runs them in the background, `make start-node1` one in the
# foreground. Data and logs stay in this directory until `make clean`.

PROGRAMS = $(D_ENGINE)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine

.DEFAULT_GOAL := start-cluster
.PHONY: start-cluster stop-cluster clean
NODES := 1 2 3

# In the foreground, until Ctrl-C.
.PHONY: $(NODES:%=start-node%) $(NODES:%=start-node-%)
$(NODES:%=start-node%): start-node%: build
	@mkdir -p data logs
	@exec $(D_ENGINE) server --config config/n$*.toml
$(NODES:%=start-node-%): start-node-%: start-node%

start-cluster: needs-curl build
	@mkdir -p data logs run
	@for n in $(NODES); do \
	    $(call start,node $$n,run/n$$n.pid,>>logs/n$$n.out,$(D_ENGINE) server --config config/n$$n.toml); \
	done
	@for n in $(NODES); do \
	    curl --silent --fail --output /dev/null --retry 60 --retry-all-errors --retry-delay 1 --retry-max-time 60 \
	        http://127.0.0.1:918$$n/ready || { echo "node $$n is not ready, see logs/n$$n.out"; exit 1; }; \
	    echo "node $$n is ready at 127.0.0.1:908$$n"; \
	done

stop-cluster:
	@$(call stop,node)

clean: stop-cluster
	@rm -rf data logs run
