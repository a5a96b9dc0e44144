package client

import (
	"context"
	"encoding/json"
	"fmt"

	"d-engine/bench/compare/internal/cluster"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A bucket is a stream with a subject for each key.
const (
	natsBucket        = "bench"
	natsStream        = "KV_" + natsBucket
	natsSubjectPrefix = "$KV." + natsBucket + "."
)

type natsClient struct {
	jetstream.JetStream
	// Opened on first use. Puts do without, so that a failover does not include the wait for the bucket's metadata.
	bucket jetstream.KeyValue
}

func connectNATS(endpoint string) (*natsClient, error) {
	connection, err := nats.Connect(endpoint, nats.NoReconnect())
	if err != nil {
		return nil, err
	}
	streams, err := jetstream.New(connection)
	return &natsClient{JetStream: streams}, err
}

func createBucket(ctx context.Context, endpoint string) error {
	c, err := connectNATS(endpoint)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: natsBucket, Replicas: cluster.Size, Storage: jetstream.FileStorage})
	return err
}

func natsLeads(ctx context.Context, endpoint string) (bool, error) {
	c, err := connectNATS(endpoint)
	if err != nil {
		return false, err
	}
	defer c.Close()
	stream, err := c.Stream(ctx, natsStream)
	return err == nil && stream.CachedInfo().Cluster.Leader == c.Conn().ConnectedServerName(), err
}

func (c *natsClient) open(ctx context.Context) (err error) {
	if c.bucket == nil {
		c.bucket, err = c.KeyValue(ctx, natsBucket)
	}
	return err
}

func (c *natsClient) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.Publish(ctx, natsSubjectPrefix+key, value)
	return err
}

func (c *natsClient) Get(ctx context.Context, key string, level Consistency) error {
	if level != Weakest {
		return c.getFromLeader(ctx, key)
	}
	if err := c.open(ctx); err != nil {
		return err
	}
	_, err := c.bucket.Get(ctx, key)
	return err
}

// The library lets any replica serve a bucket's gets, so this uses the stream's API.
func (c *natsClient) getFromLeader(ctx context.Context, key string) error {
	request := fmt.Appendf(nil, `{"last_by_subj":%q}`, natsSubjectPrefix+key)
	message, err := c.Conn().RequestWithContext(ctx, jetstream.DefaultAPIPrefix+"STREAM.MSG.GET."+natsStream, request)
	if err != nil {
		return err
	}
	var response struct {
		Error   *jetstream.APIError
		Message struct{ Data []byte }
	}
	if err = json.Unmarshal(message.Data, &response); response.Error != nil {
		return response.Error
	}
	return err
}

func (c *natsClient) Watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	if err := c.open(ctx); err != nil {
		return nil, err
	}
	watcher, err := c.bucket.Watch(ctx, key, jetstream.UpdatesOnly())
	return func() ([]byte, error) {
		if entry := <-watcher.Updates(); entry != nil {
			return entry.Value(), nil
		}
		return nil, errWatchEnded
	}, err
}

func (c *natsClient) Close() error {
	c.Conn().Close()
	return nil
}
