package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/inject"
	"d-engine/bench/compare/internal/report"
)

var stallsPart = part{
	name:  "stalls",
	title: "Stalls and failovers",
	describe: func(s *settings) string {
		return fmt.Sprintf("Rounds: %d. Unless a row is a single time, each cell has: elections / longest gap between writes / "+
			"locks lost, out of %d.\nThe locks have a TTL of %v where the leader exits, hangs or is partitioned, and otherwise of %v.",
			s.stallRounds, lockCount, shortTTL, longTTL)
	},
	measureTogether: measureStalls,
}

const (
	shortTTL = 2 * time.Second
	longTTL  = 10 * time.Second
	// How long a cluster is left alone before a disturbance, and after one.
	calmTime = 2500 * time.Millisecond
	// How long a failover, or the end of a slow leader's term, is waited for.
	failoverTimeout = 30 * time.Second
)

// One row of the table, which runs on a new cluster.
type disturbance struct {
	name, label   string
	lockTTL       time.Duration
	putsPerSecond int
	// Runs before the measurement. It may be nil.
	prepare func(*testbed)
	run     func(*testbed)
}

func (d disturbance) String() string { return d.name }

var disturbances = []disturbance{
	{"exit", "the leader exits", shortTTL, 20, nil, killLeader},
	{"hang", "the leader hangs", shortTTL, 20, nil, hangLeader},
	{"pause-400ms", "the leader pauses for 0.4 s, 5 times", longTTL, 20, nil, pauseLeader(400 * time.Millisecond)},
	{"pause-800ms", "the leader pauses for 0.8 s, 5 times", longTTL, 20, nil, pauseLeader(800 * time.Millisecond)},
	{"all-stall", "all members stall for 0.1 to 0.5 s at random, for 30 s", longTTL, 20, nil, stallMembers},
	{"rtt-600ms", "round trips jump to 0.6 s, for 20 s", longTTL, 5, nil, slowDownLinks(600 * time.Millisecond)},
	{"rtt-1s", "round trips jump to 1 s, for 20 s", longTTL, 5, nil, slowDownLinks(time.Second)},
	{"slow-exit", "the leader's link becomes slow, then it exits", shortTTL, 20, nil, killSlowLeader},
	{"slow-partition", "the leader's link becomes slow, then it is partitioned", shortTTL, 20, nil, partitionSlowLeader},
	{"transfers", "a new leader every 12 s", longTTL, 20, nil, transferRepeatedly},
	{"slow-disk", "the leader's disk is slow for a second time", longTTL, 20, recoverFromSlowDisk, slowDownDiskAgain},
}

// The load is light and the results depend on timers, so all servers undergo a disturbance at the same time. No cluster
// starts or stops meanwhile.
func measureStalls(s *settings, table *report.Table) {
	for round := range s.stallRounds {
		for _, disturbance := range s.disturbances {
			testbeds := make([]*testbed, len(s.servers))
			together(len(testbeds), func(i int) {
				t := &trial{settings: s, system: s.servers[i], round: round, table: table}
				testbeds[i] = startTestbed(t)
			})
			together(len(testbeds), func(i int) { testbeds[i].measure(disturbance) })
			for _, b := range testbeds {
				b.stop()
			}
			s.save(table)
		}
	}
}

func (b *testbed) measure(d disturbance) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go b.write(ctx, d.putsPerSecond)
	if d.prepare != nil {
		d.prepare(b)
	}
	locks := b.holdLocks(ctx, d.lockTTL)
	time.Sleep(calmTime)
	term, began := b.term(), time.Now()
	d.run(b)
	time.Sleep(calmTime)
	ended, lost := time.Now(), 0
	for _, lock := range locks {
		if lock.isLost(ended) {
			lost++
		}
	}
	// etcd reports the term of its last applied entry, which misses the elections since the last write.
	b.removeLinkDelays()
	b.awaitWrite()
	s := b.writes.longestGap(began, ended).sample()
	s[report.Elections], s[report.Count] = float64(b.term()-term), float64(lost)
	b.addRow(control(d.label, report.Elections, report.Seconds, report.Count), s)
	if b.stay.label != "" {
		b.addRow(control(d.label+": "+b.stay.label, report.Seconds), b.stay.timing.sample())
	}
}

func killLeader(b *testbed) {
	b.cluster.Members[b.leader()].Process.Kill()
	b.awaitWrite()
}

func hangLeader(b *testbed) {
	b.cluster.Members[b.leader()].Process.Signal(syscall.SIGSTOP)
	b.awaitWrite()
}

func pauseLeader(duration time.Duration) func(*testbed) {
	return func(b *testbed) {
		b.pause(b.leader(), duration)
		for range 4 {
			time.Sleep(calmTime)
			b.pause(b.leader(), duration)
		}
	}
}

func stallMembers(b *testbed) {
	leader := b.leader()
	together(cluster.Size, func(i int) {
		for _, stall := range stallSchedule(b.round, i) {
			time.Sleep(stall.after)
			b.pause((leader+i)%cluster.Size, stall.length)
		}
	})
}

type stall struct{ after, length time.Duration }

// Returns one member's stalls, which are the same for every system.
func stallSchedule(round, member int) (stalls []stall) {
	const shortest, longest, meanRun = 100 * time.Millisecond, 500 * time.Millisecond, 300 * time.Millisecond
	// Without it, two stalls could merge into a longer one.
	const shortestRun = 10 * time.Millisecond
	random := rand.New(rand.NewPCG(uint64(round), uint64(member)))
	for total := time.Duration(0); total < 30*time.Second; {
		next := stall{
			after:  shortestRun + time.Duration(random.ExpFloat64()*float64(meanRun)),
			length: shortest + time.Duration(random.Int64N(int64(longest-shortest))),
		}
		stalls, total = append(stalls, next), total+next.after+next.length
	}
	return stalls
}

func slowDownLinks(roundTrip time.Duration) func(*testbed) {
	return func(b *testbed) {
		for member := range cluster.Size {
			b.setLinksOf(member, inject.Link{Delay: roundTrip / 2})
		}
		time.Sleep(20*time.Second - calmTime)
	}
}

func killSlowLeader(b *testbed) {
	b.cluster.Members[slowDownLeadersLinks(b)].Process.Kill()
	b.awaitWrite()
}

func partitionSlowLeader(b *testbed) {
	b.setLinksOf(slowDownLeadersLinks(b), inject.Link{Down: true})
	b.awaitWrite()
}

// Returns the member that led at first. The delay grows gradually, because a jump would cause an election by itself.
func slowDownLeadersLinks(b *testbed) (leader int) {
	const first, last, steps = 45 * time.Millisecond, 400 * time.Millisecond, 50
	leader = b.leader()
	for step := range steps {
		growth := math.Pow(float64(last)/float64(first), float64(step+1)/steps)
		b.setLinksOf(leader, inject.Link{Delay: time.Duration(growth * float64(first))})
		time.Sleep(5 * time.Second / steps)
	}
	time.Sleep(3 * time.Second)
	return leader
}

// Each leader stays for longer than the TTL of a holder that has died.
func transferRepeatedly(b *testbed) {
	const key, interval = keyPrefix + "dead", 12 * time.Second
	b.acquire(key, longTTL)
	next := time.Now().Add(longTTL / 2)
	b.stay.label = "time until a dead holder's lock is free"
	b.stay.timing = timeUntil(4*longTTL, func() bool {
		if time.Now().After(next) {
			b.transferTo((b.leader() + 1) % cluster.Size)
			next = next.Add(interval)
		}
		return b.isDeleted(key)
	})
}

// Afterwards, the member whose disk was slow has led again for 45 s.
func recoverFromSlowDisk(b *testbed) {
	time.Sleep(calmTime)
	member := b.leader()
	slowDownDisk(b, member)
	b.network.Hosts[member].SetFsyncDelay(0)
	time.Sleep(2 * calmTime)
	b.transferTo(member)
	time.Sleep(45*time.Second - calmTime)
	// An election may have replaced it meanwhile.
	b.transferTo(member)
}

func slowDownDiskAgain(b *testbed) {
	b.stay.label, b.stay.timing = "time until another member leads", slowDownDisk(b, b.leader())
}

// Returns the time until another member leads.
func slowDownDisk(b *testbed, member int) timing {
	b.network.Hosts[member].SetFsyncDelay(2100 * time.Millisecond)
	return timeUntil(failoverTimeout, func() bool {
		return leads(b.status((member+1)%cluster.Size)) || leads(b.status((member+2)%cluster.Size))
	})
}
