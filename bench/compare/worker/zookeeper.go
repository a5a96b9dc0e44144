package main

import (
	"io"
	"log"
	"strings"
	"time"

	"d-engine/bench/compare/internal/matrix"
	"github.com/go-zookeeper/zk"
)

func zooKeeper(address string) client {
	const sessionTimeout, anyVersion = 30 * time.Second, -1
	c, _, err := zk.Connect([]string{address}, sessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)))
	check(err)
	open := zk.WorldACL(zk.PermAll)
	return func(r request, caller int) func() {
		r.Key = "/" + r.Key
		node, child, value := strings.TrimSuffix(r.Key, "/"), matrix.Key(r.Key, caller), r.value()
		switch r.Feature {
		case "get":
			return func() {
				_, _, err := c.Get(child)
				check(err)
			}
		case "put":
			return func() { must(c.Set(child, value, anyVersion)) }
		case "txn":
			children := r.keys()
			return func() {
				operations := []any{&zk.CheckVersionRequest{Path: node, Version: anyVersion}}
				for _, child := range children {
					operations = append(operations, &zk.SetDataRequest{Path: child, Data: value, Version: anyVersion})
				}
				must(c.Multi(operations...))
			}
		case "count":
			return func() {
				_, stat, err := c.Exists(node)
				r.expect(int(must(stat, err).NumChildren))
			}
		case "register":
			return func() { check(c.Delete(must(c.Create(node, value, zk.FlagEphemeral, open)), anyVersion)) }
		case "lock":
			lock := zk.NewLock(c, node, open)
			return func() { check(lock.Lock()); check(lock.Unlock()) }
		}
		return nil
	}
}
