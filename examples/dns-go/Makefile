# Runs a DNS server, and the d-engine server that stores its records, on this machine. Data and logs stay in ./data
# until `make clean`.

PROGRAMS = $(D_ENGINE)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine
STORE := 127.0.0.1:9681
# For the DNS server. The terminal may still have the value of another example.
export D_ENGINE_ENDPOINTS := $(STORE)

.DEFAULT_GOAL := start
.PHONY: start start-store stop-store stop clean

start: start-store data/dns-go
	@$(call start,the DNS server,data/pid2,>data/log2,data/dns-go --listen 127.0.0.1:5300)
	@timeout 60 sh -c 'until grep "^serves" data/log2; do sleep 0.1; done' || { cat data/log2; exit 1; }

start-store: build
	@mkdir -p data
	@$(call start,the store,data/pid1,>>data/log1,$(D_ENGINE) server --node-id 1 --listen-address $(STORE) \
	    --initial-cluster 1=$(STORE) --data-dir data/store)

data/dns-go: *.go go.mod
	@mkdir -p data
	@[ -e ../../go/lib/d_engine.h ] || ../../scripts/xtask go build
	@go build -o $@ .

stop-store:
	@$(call end,data/pid1); rm data/pid1

stop:
	@$(call stop,process)

clean: stop
	@rm -rf data
