// Package recovery runs the procedures of docs/guides/etcd-recovery.md on etcd and on d-engine, and compares the results.
package recovery

import "testing"

func TestSnapshotIsRestoredWhileOneMemberIsLate(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1)
		c.save(1)
		c.put(1, "lost", "4")
		c.stop(1)
		c.restore("", 1, 2, 3)
		c.start("", 1, 2)
		c.put(1, "new", "5")
		c.recordMembers(1)
		c.crash(2)
		// d-engine's term is a Unix time here, which the late start must be well beyond.
		c.retry(etcdctl(1, `endpoint status -w fields >status; test $(awk '/RaftTerm/ { print $3 + 2; exit }' status) -lt $(date +%s)`))
		c.start("", 3)
		c.recordKeys(1, 3)
		c.recordHistory(3)
	})
}

func TestSnapshotIsRestoredWithABump(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1)
		c.save(1)
		c.put(1, "lost", "4")
		c.stop(1)
		c.restore("--bump-revision=1000 --mark-compacted", 1)
		c.start("", 1)
		c.put(1, "new", "5")
		c.recordKeys(1)
		c.record("%s", c.retry(etcdctl(1, "get kept --rev=3 2>&1 | grep '^Error.*compacted'")))
	})
}

func TestCopiesOfMemberAreRestored(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1, 2, 3)
		c.stop(1, 2, 3)
		c.shell("for n in 1 2 3; do cp -r d$n/member copy$n; rm -r d$n; mkdir d$n; cp -r copy$n d$n/member; done")
		c.start("", 1, 2, 3)
		c.recordKeys(1, 2, 3)
		c.recordHistory(1)
		c.put(1, "lost", "4")
		c.crash(1, 2, 3)
		c.shell("rm -r d2/member; cp -r copy2 d2/member")
		c.start("--force-new-cluster", 2)
		c.recordKeys(2)
		c.recordMembers(2)
	})
}

func TestSnapshotOfASurvivorIsRestored(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1, 2, 3)
		c.crash(2, 3)
		c.retry(etcdctl(1, "endpoint status | grep 'no leader'"))
		c.save(1)
		c.crash(1)
		c.restore("", 1)
		c.start("", 1)
		c.recordHistory(1)
		c.listed = []int{1, 2}
		c.rejoin(2)
		c.recordKeys(1, 2)
		c.recordMembers(2)
	})
}

// The revision and the history differ after this procedure, as the guide says.
func TestNewClusterIsForcedTwice(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1, 2)
		for range 2 {
			c.stop(2, 1)
			c.start("--force-new-cluster", 1)
			c.recordMembers(1)
			c.stop(1)
			c.start("", 1)
			c.rejoin(2)
			c.recordKeys(1, 2)
			c.recordMembers(2)
		}
	})
}

func TestNewClusterIsForcedAfterARestore(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1)
		c.save(1)
		c.stop(1)
		c.restore("", 1, 2, 3)
		c.start("--force-new-cluster", 2)
		c.recordKeys(2)
		c.recordMembers(2)
	})
}

func TestMemberIsReplaced(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1, 2, 3)
		c.crash(3)
		c.put(1, "new", "4")
		c.retry(etcdctl(1, "member remove "+c.id(3)))
		c.rejoin(3)
		c.recordKeys(3)
		c.recordMembers(3)
	})
}

// The keys that the other binary has generated stay in the data directory.
func TestBinaryIsSwappedAndSwappedBack(t *testing.T) {
	compare(t, func(c *cluster) {
		binaries := []string{c.binary, realEtcd}
		c.binary, c.peerScheme = realEtcd, "https"
		c.form("--peer-auto-tls", 1)
		for _, binary := range binaries {
			c.save(1)
			c.stop(1)
			c.restore("", 1)
			c.binary = binary
			c.start("--peer-auto-tls", 1)
			c.put(1, "new", "4")
			c.recordKeys(1)
			c.recordHistory(1)
		}
	})
}

func TestPasswordsAreSetAgainInEtcd(t *testing.T) {
	compare(t, func(c *cluster) {
		c.form("", 1)
		for _, step := range []string{"user add root:old", "user grant-role root root", "auth enable", "--user=root:old auth disable"} {
			c.shell(etcdctl(1, step))
		}
		c.save(1)
		c.stop(1)
		c.restore("", 1)
		c.binary = realEtcd
		c.start("", 1)
		c.retry("echo new | " + etcdctl(1, "user passwd root --interactive=false"))
		c.shell(etcdctl(1, "auth enable"))
		c.record("%s", c.shell(etcdctl(1, "--user=root:new user get root")))
	})
}
