# One program on this machine, then two, then three. Data and logs stay in ./data until `make clean`.

PROGRAMS = $(PROGRAM)
include ../common.mk
PROGRAM ?= $(BINARIES)/d-engine-example-single-node-expansion
NODES := 1 2 3

.DEFAULT_GOAL := new-cluster
.PHONY: new-cluster clean
.PHONY: $(NODES:%=start-node%) $(NODES:%=kill-node%)

# Allows node 1 one bootstrap, as `d-engine member new-cluster --data-dir data/n1` does, and starts it.
new-cluster:
	@mkdir -p data/n1 && touch data/n1/NEW_CLUSTER
	@$(MAKE) --no-print-directory start-node1

# In the background; returns once the node is a voter.
$(NODES:%=start-node%): start-node%: build
	@mkdir -p data
	@$(call start,node $*,data/pid$*,>data/log$*,$(PROGRAM) --config-path config/n$*)
	@timeout 60 sh -c 'until grep -q "voters[0-9 ]* $*[ ,].*[0-9] leads" data/log$*; do sleep 0.1; done' || { cat data/log$*; exit 1; }
	@grep '^voters.*[0-9] leads' data/log$* | tail -n 1

# kill -9: leadership is not handed over.
$(NODES:%=kill-node%): kill-node%:
	@$(call runs,data/pid$*) && kill -9 $$(cat data/pid$*) && rm data/pid$*

clean:
	@$(call stop,node)
	@rm -rf data
