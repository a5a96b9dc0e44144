# Runs CoreDNS, and the d-engine server that its etcd plugin reads, on this machine. Data and logs stay in ./data until
# `make clean`.

PROGRAMS = $(D_ENGINE)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine
COREDNS ?= $(CACHE_DIR)/coredns/coredns
STORE := 127.0.0.1:9781
# For `d-engine status`. The terminal may still have the value of another example.
export D_ENGINE_ENDPOINTS := $(STORE)

.DEFAULT_GOAL := start
.PHONY: start stop clean

start: build $(COREDNS)
	@mkdir -p data
	@$(call start,the store,data/pid1,>data/log1,$(D_ENGINE) server --node-id 1 --listen-address $(STORE) \
	    --initial-cluster 1=$(STORE) --data-dir data/store)
	@timeout 60 sh -c 'until $(D_ENGINE) status >/dev/null 2>&1; do sleep 0.1; done' || { cat data/log1; exit 1; }
	@$(call start,CoreDNS,data/pid2,>data/log2,$(COREDNS) -conf Corefile)
	@timeout 60 sh -c 'until dig @127.0.0.1 -p 5310 +tries=1 +time=1 example.test >/dev/null; do sleep 0.1; done' || { cat data/log2; exit 1; }
	@echo "CoreDNS listens on 127.0.0.1:5310"

# Takes some minutes, once.
$(COREDNS):
	@../../scripts/xtask setup go
	@mkdir -p $(@D)
	@cd ../../bench/dns && go build -mod=readonly -o $@ ./coredns

stop:
	@$(call stop,process)

clean: stop
	@rm -rf data
