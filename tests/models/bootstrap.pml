/* The first bootstrap of three nodes (consensus/membership/bootstrap.rs and handshake.rs), with crashes and lost disks.
 *
 * Node 0, the founder, asks the others whether they are empty, and then forms a cluster. The responses arrive at different
 * times, and a message of a cluster can arrive at any later time, even after its founder has lost its disk.
 *
 * Invariant: at most one cluster ever acknowledges a write.
 *
 * Settings:
 *   WIPES       the number of lost disks
 *   JOINING=1   the others are configured as "joining": the founder forms the cluster alone, and adds them later. Clients
 *               write once it has added one
 *   SILENT=1    joining members may stay silent until the founder stops waiting for them
 *   EXISTING=1  initial_cluster_state = "existing" is set before the first write
 *
 * holds: WIPES=1 JOINING=0 SILENT=0 EXISTING=0
 *   needs: all-respond empty-majority
 * holds: WIPES=1 JOINING=1 SILENT=0 EXISTING=0
 *   needs: ask-joining
 * holds: WIPES=3 JOINING=1 SILENT=1 EXISTING=1
 *   needs: existing-cluster
 * fails: WIPES=1 JOINING=1 SILENT=1 EXISTING=0
 * fails: WIPES=2 JOINING=0 SILENT=0 EXISTING=0
 */
#include "include/common.pml"

mtype = {
    all_respond,        /* The founder waits for every initial member, not only for a majority. */
    empty_majority,     /* One member with data prevents the bootstrap, even if a majority is empty. */
    ask_joining,        /* The founder also asks the joining members. */
    existing_cluster    /* With initial_cluster_state = "existing", a node forms no cluster. */
};

#define FOUNDER 0

typedef Disk { byte incarnation, cluster; bit has_log };    /* cluster 0: none */
Disk disk[3];

typedef Cluster { bit is_formed; byte incarnation[3] };     /* the data directories in its first membership */
Cluster cluster[WIPES + 2];

/* The founder's current round of hellos. */
byte responded, found_empty, found_incarnation[3];
bit has_decided;

byte clusters, wipes, serving;

#define self disk[_pid]
#define HAS_LOG(n) (disk[n].has_log && disk[n].cluster == self.cluster)
#define HAS_WAITED (SIZE(responded) == 2 || (responded && WITHOUT(all_respond)) || \
    (JOINING && (SILENT || WITHOUT(ask_joining))))
#define ARE_EMPTY (found_empty == responded || (found_empty && WITHOUT(empty_majority)))
#define IS_ALLOWED (!EXISTING || !serving || WITHOUT(existing_cluster))

inline end_round() {
    responded = 0; found_empty = 0; found_incarnation[1] = 0; found_incarnation[2] = 0; has_decided = false
}

/* A vote request makes an empty node join. An append also gives it the log. */
inline hear_from(c) {
    atomic {
        c <= clusters && cluster[c].is_formed && (self.cluster == 0 || self.cluster == c) && !self.has_log &&
        (JOINING -> disk[FOUNDER].cluster == c : cluster[c].incarnation[_pid] == self.incarnation) ->
        self.cluster = c; printf("%d joins cluster %d\n", _pid, c);
        if
        :: self.has_log = true
        :: skip
        fi
    }
}

active [3] proctype node() {
    do
    :: d_step {
        _pid != FOUNDER && !disk[FOUNDER].has_log && !has_decided && !(responded & ONLY(_pid)) ->
        responded = responded | ONLY(_pid); found_incarnation[_pid] = self.incarnation;
        printf("%d responds that it is in cluster %d\n", _pid, self.cluster);
        WHEN(self.cluster == 0) found_empty = found_empty | ONLY(_pid) END
    }
    /* The founder saves the cluster ID, and then writes the first membership. It may crash in between. */
    :: d_step {
        _pid == FOUNDER && !self.has_log && !has_decided && HAS_WAITED && ARE_EMPTY && IS_ALLOWED ->
        has_decided = true;
        WHEN(self.cluster == 0) clusters++; self.cluster = clusters END
    }
    :: d_step {
        _pid == FOUNDER && has_decided ->
        self.has_log = true; cluster[self.cluster].is_formed = true; printf("0 forms cluster %d\n", self.cluster);
        FOR_EACH(3) { cluster[self.cluster].incarnation[i] = (i == FOUNDER -> self.incarnation : found_incarnation[i]) };
        end_round()
    }
    /* A timeout, or a crash. */
    :: d_step { _pid == FOUNDER -> end_round() }
    :: hear_from(1)
    :: hear_from(2)
    :: hear_from(3)
    :: hear_from(4)
    :: d_step {
        HAS_LOG(0) + HAS_LOG(1) + HAS_LOG(2) >= 2 && (!JOINING || HAS_LOG(FOUNDER)) && serving != self.cluster ->
        printf("cluster %d acknowledges a write\n", self.cluster);
        assert(!serving);
        serving = self.cluster
    }
    :: d_step {
        wipes < WIPES ->
        wipes++; self.incarnation++; self.cluster = 0; self.has_log = false; printf("%d loses its disk\n", _pid);
        WHEN(_pid == FOUNDER) end_round() END
    }
    od
}
