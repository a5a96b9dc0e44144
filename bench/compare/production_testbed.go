package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/inject"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	lockCount = 6
	// The most attempts that a renewal starts within one TTL.
	attemptsPerTTL = 40
	// The time between two checks of a condition.
	pollInterval = 50 * time.Millisecond
	// The deadline of a request that inspects the cluster.
	inspectionTimeout = time.Second
)

// A cluster whose members can be disturbed one by one, and its clients. The clients use plain gRPC stubs of etcd's API,
// so that no library's back-off or choice of member is part of the results.
type testbed struct {
	*trial
	// It has a host for each member, and a last one for the clients.
	network *inject.Network
	// The state of each member's links to the other members.
	links       [cluster.Size]inject.Link
	connections []*grpc.ClientConn
	writes      writeLog
	// For how long a dead holder or a slow leader stayed, if the disturbance measures that.
	stay struct {
		label  string
		timing timing
	}
}

// Starts a cluster, and waits until every member accepts puts. The caller must call stop.
func startTestbed(t *trial) *testbed {
	network, err := inject.NewNetwork(cluster.Size + 1)
	process.Check(err)
	var options cluster.Options
	for _, host := range network.Hosts[:cluster.Size] {
		options.Hosts = append(options.Hosts, cluster.Host{IP: host.IP.String(), Launch: host.Launch})
	}
	t.create(options)
	t.cluster.Start()
	b := &testbed{trial: t, network: network}
	reconnect := grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: pollInterval, MaxDelay: pollInterval}, MinConnectTimeout: load.Timeout,
	}
	for member, endpoint := range t.cluster.Endpoints() {
		connection, err := grpc.NewClient("passthrough:///"+endpoint, grpc.WithContextDialer(network.Hosts[cluster.Size].Dial),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithConnectParams(reconnect))
		process.Check(err)
		b.connections = append(b.connections, connection)
		b.await("to accept a put", func(ctx context.Context) error { return b.put(ctx, member, warmUpKey, 0) })
	}
	return b
}

func (b *testbed) stop() {
	for _, connection := range b.connections {
		connection.Close()
	}
	b.cluster.Stop()
	b.network.Close()
}

func (b *testbed) pause(member int, duration time.Duration) {
	b.cluster.Members[member].Process.Signal(syscall.SIGSTOP)
	time.Sleep(duration)
	b.cluster.Members[member].Process.Signal(syscall.SIGCONT)
}

// Changes the links between a member and the other members, in both directions. The clients' links never change.
func (b *testbed) setLinksOf(member int, link inject.Link) {
	b.links[member] = link
	links := b.links
	b.network.SetLinks(func(from, to int) inject.Link {
		if max(from, to) >= cluster.Size {
			return inject.Link{}
		}
		return inject.Link{Delay: max(links[from].Delay, links[to].Delay), Down: links[from].Down || links[to].Down}
	})
}

// A partition stays, because its end could cause another election.
func (b *testbed) removeLinkDelays() {
	for member, link := range b.links {
		b.setLinksOf(member, inject.Link{Down: link.Down})
	}
}

// Returns nil if the member does not respond.
func (b *testbed) status(member int) *pb.StatusResponse {
	ctx, cancel := context.WithTimeout(context.Background(), inspectionTimeout)
	defer cancel()
	status, _ := pb.NewMaintenanceClient(b.connections[member]).Status(ctx, &pb.StatusRequest{})
	return status
}

func leads(status *pb.StatusResponse) bool {
	return status != nil && status.Leader == status.Header.MemberId
}

// Returns the status of each member, and the highest term among them. The term is 0 if no member responds.
func (b *testbed) statuses() (statuses [cluster.Size]*pb.StatusResponse, term uint64) {
	together(cluster.Size, func(member int) { statuses[member] = b.status(member) })
	for _, status := range statuses {
		term = max(term, status.GetRaftTerm())
	}
	return statuses, term
}

func (b *testbed) term() (term uint64) {
	b.await("to report its term", func(context.Context) error {
		if _, term = b.statuses(); term == 0 {
			return errors.New("no member responds")
		}
		return nil
	})
	return term
}

func (b *testbed) leader() (leader int) {
	b.await("to elect a leader", func(context.Context) error {
		statuses, term := b.statuses()
		for member, status := range statuses {
			if leads(status) && status.RaftTerm == term {
				leader = member
				return nil
			}
		}
		return errors.New("no member reports that it leads")
	})
	return leader
}

// Transfers leadership to a member, unless it leads already.
func (b *testbed) transferTo(member int) {
	b.await("to transfer leadership", func(ctx context.Context) error {
		leader, target := b.leader(), b.status(member)
		if leader == member {
			return nil
		} else if target == nil {
			return fmt.Errorf("member %d does not respond", member+1)
		}
		_, err := pb.NewMaintenanceClient(b.connections[leader]).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target.Header.MemberId})
		return err
	})
}

func (b *testbed) put(ctx context.Context, member int, key string, lease int64) error {
	_, err := pb.NewKVClient(b.connections[member]).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte("x"), Lease: lease})
	return err
}

func (b *testbed) isDeleted(key string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), inspectionTimeout)
	defer cancel()
	found, err := pb.NewKVClient(b.connections[0]).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	return err == nil && len(found.Kvs) == 0
}

// Sends puts to the members in turn, until ctx ends.
func (b *testbed) write(ctx context.Context, putsPerSecond int) {
	_, err := load.OpenLoop(ctx, putsPerSecond, func(ctx context.Context, number int) error {
		sent := time.Now()
		err := b.put(ctx, number%cluster.Size, keyPrefix+"victim", 0)
		if err == nil {
			b.writes.add(sent, time.Now())
		}
		return err
	})
	process.Check(err)
}

// Waits until a put succeeds that was sent after this call. After [failoverTimeout], the gap is only a lower bound.
func (b *testbed) awaitWrite() {
	now := time.Now()
	timeUntil(failoverTimeout, func() bool { return b.writes.hasSentAfter(now) })
}

// Writes a key with a new lease, and renews the lease once.
func (b *testbed) acquire(key string, ttl time.Duration) (l *lock) {
	b.await("to grant a lock", func(ctx context.Context) error {
		granted, err := pb.NewLeaseClient(b.connections[0]).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(ttl.Seconds())})
		if err != nil {
			return err
		}
		if err := b.put(ctx, 0, key, granted.ID); err != nil {
			return err
		}
		l = &lock{lease: granted.ID, ttl: ttl, expiry: time.Now().Add(ttl)}
		if err := b.renewAt(ctx, 0, l); err != nil {
			return err
		}
		if l.isLost(time.Now()) {
			return errors.New("the lease expired before its first renewal")
		}
		return nil
	})
	return l
}

// Acquires locks, and renews each every third of its TTL until ctx ends. Their renewals are spread evenly over that time.
func (b *testbed) holdLocks(ctx context.Context, ttl time.Duration) []*lock {
	locks, interval := make([]*lock, lockCount), ttl/3
	together(lockCount, func(i int) {
		l := b.acquire(fmt.Sprintf("%slocks/%d", keyPrefix, i), ttl)
		locks[i] = l
		go func() {
			time.Sleep(interval * time.Duration(i) / lockCount)
			for ticks := time.Tick(interval); ctx.Err() == nil && !l.isLost(time.Now()); <-ticks {
				b.renew(ctx, l, i)
			}
		}()
	})
	return locks
}

// Starts overlapping attempts on the members in turn, until one gets a response or the lock is lost.
func (b *testbed) renew(ctx context.Context, l *lock, firstMember int) {
	ctx, finish := context.WithCancel(ctx)
	defer finish()
	for member := firstMember; ctx.Err() == nil && !l.isLost(time.Now()); member++ {
		go func() {
			if b.renewAt(ctx, member%cluster.Size, l) == nil {
				finish()
			}
		}()
		select {
		case <-ctx.Done():
		case <-time.After(l.ttl / attemptsPerTTL):
		}
	}
}

// The stream stays open until ctx ends.
func (b *testbed) renewAt(ctx context.Context, member int, l *lock) error {
	sent := time.Now()
	stream, err := pb.NewLeaseClient(b.connections[member]).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: l.lease}); err != nil {
		return err
	}
	response, err := stream.Recv()
	if err == nil {
		l.noteRenewal(sent, time.Now(), response.TTL > 0)
	}
	return err
}
