package client

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

// The library takes no context. A request fails when the client is closed, or within the session timeout if its server hangs.
type zooKeeperClient struct{ *zk.Conn }

func connectZooKeeper(endpoint string) (Client, error) {
	const sessionTimeout = 30 * time.Second
	c, _, err := zk.Connect([]string{endpoint}, sessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)))
	return zooKeeperClient{c}, err
}

func zooKeeperLeads(ctx context.Context, endpoint string) (bool, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", endpoint)
	if err != nil {
		return false, err
	}
	defer connection.Close()
	defer context.AfterFunc(ctx, func() { connection.Close() })()
	if _, err := connection.Write([]byte("srvr")); err != nil {
		return false, err
	}
	status, err := io.ReadAll(connection)
	return strings.Contains(string(status), "Mode: leader"), err
}

// ZooKeeper has no upsert, so the first put of a key takes two requests.
func (c zooKeeperClient) Put(_ context.Context, key string, value []byte) error {
	const anyVersion = -1
	_, err := c.Set("/"+key, value, anyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		_, err = c.Create("/"+key, value, zk.FlagPersistent, zk.WorldACL(zk.PermAll))
	}
	return err
}

func (c zooKeeperClient) Get(_ context.Context, key string, level Consistency) error {
	if level == Strongest {
		if _, err := c.Sync("/" + key); err != nil {
			return err
		}
	}
	_, _, err := c.Conn.Get("/" + key)
	return err
}

// A notification has no value and ends its watch. One read gets the value and sets the next watch.
func (c zooKeeperClient) Watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	_, _, notified, err := c.GetW("/" + key)
	return func() (value []byte, err error) {
		select {
		case <-notified:
			value, _, notified, err = c.GetW("/" + key)
			return value, err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}, err
}

func (c zooKeeperClient) Close() error {
	c.Conn.Close()
	return nil
}
