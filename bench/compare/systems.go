package main

import (
	"slices"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/report"
)

// The names in -systems. Each but the suffix is also the flag that names the binary.
const (
	dEngine   = "d-engine"
	before    = "before"
	plain     = "plain"
	etcd      = "etcd"
	zooKeeper = "zookeeper"
	natsKV    = "nats"
	// A suffix for the first two.
	viaEtcdAPI = "/etcd-api"
)

// A server and the client that calls it: one column of a table.
type system struct {
	name   string
	server cluster.System
	api    client.API
	binary string
}

// Systems that are compared run close to each other in time.
var systems = []system{
	{name: plain, server: cluster.DEngine, api: client.DEngineAPI},
	{name: dEngine, server: cluster.DEngine, api: client.DEngineAPI},
	{name: before, server: cluster.DEngine, api: client.DEngineAPI},
	{name: dEngine + viaEtcdAPI, server: cluster.DEngine, api: client.EtcdAPI},
	{name: before + viaEtcdAPI, server: cluster.DEngine, api: client.EtcdAPI},
	{name: etcd, server: cluster.Etcd, api: client.EtcdAPI},
	{name: zooKeeper, server: cluster.ZooKeeper, api: client.ZooKeeperAPI},
	{name: natsKV, server: cluster.NATS, api: client.NATSAPI},
}

func (s system) String() string { return s.name }

func without(systems []system, names ...string) []system {
	return slices.DeleteFunc(slices.Clone(systems), func(s system) bool { return slices.Contains(names, s.name) })
}

func includes(systems []system, name string) bool { return len(without(systems, name)) < len(systems) }

var (
	toBestPeer    = report.Ratio{Heading: "d-engine ÷ best peer", Subject: dEngine, Rivals: []string{etcd, zooKeeper, natsKV}}
	etcdAPIToEtcd = report.Ratio{Heading: "d-engine ÷ etcd, with etcd's client", Subject: dEngine + viaEtcdAPI, Rivals: []string{etcd}}
	plainToPGO    = report.Ratio{Heading: "plain build ÷ d-engine", Subject: plain, Rivals: []string{dEngine}}
)

// A printed table has each of these for which both sides were measured.
var ratios = []report.Ratio{
	toBestPeer, etcdAPIToEtcd, plainToPGO,
	{Heading: "d-engine ÷ before", Subject: dEngine, Rivals: []string{before}},
	{Heading: "d-engine ÷ before, with etcd's client", Subject: dEngine + viaEtcdAPI, Rivals: []string{before + viaEtcdAPI}},
}
