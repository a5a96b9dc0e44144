# Runs three programs on this machine, each with its own engine. `make start-cluster` runs them in the background,
# `make start-node1` one in the foreground. Data and logs stay in this directory until `make clean`.

PROGRAMS = $(PROGRAM)
include ../common.mk
PROGRAM ?= $(BINARIES)/d-engine-example-three-nodes-embedded

.DEFAULT_GOAL := start-cluster
.PHONY: start-cluster stop-cluster start-haproxy clean
NODES := 1 2 3
arguments = --port 808$(1) --health-port 1000$(1) --config-path config/n$(1)

# In the foreground, until Ctrl-C.
.PHONY: $(NODES:%=start-node%) $(NODES:%=start-node-%)
$(NODES:%=start-node%): start-node%: build
	@exec $(PROGRAM) $(call arguments,$*)
$(NODES:%=start-node-%): start-node-%: start-node%

start-cluster: needs-curl build
	@mkdir -p data logs run
	@for n in $(NODES); do \
	    $(call start,node $$n,run/n$$n.pid,>>logs/n$$n.out,$(PROGRAM) $(call arguments,$$n)); \
	done
	@for n in $(NODES); do \
	    curl --silent --fail --output /dev/null --retry 60 --retry-all-errors --retry-delay 1 --retry-max-time 60 \
	        http://127.0.0.1:1000$$n/ready || { echo "node $$n is not ready, see logs/n$$n.out"; exit 1; }; \
	    echo "node $$n is ready at http://127.0.0.1:808$$n"; \
	done

# In the foreground, until Ctrl-C.
start-haproxy: needs-haproxy
	@exec haproxy -f haproxy.cfg

stop-cluster:
	@$(call stop,node)

clean: stop-cluster
	@rm -rf data logs run
