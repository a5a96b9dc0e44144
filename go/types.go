package dengine

import "cmp"

// Revision counts the changes of the store: each raises it by one.
type Revision uint64

// LeaseID identifies a lease. Zero means no lease.
type LeaseID uint64

// Header is the response header: the responding node and the revision of the store.
type Header struct {
	// ClusterID identifies the cluster. Epoch is its restore epoch: 0 at first, raised by each restore from a snapshot.
	ClusterID, Epoch uint64
	// Revision is the revision of a write, or the revision that a read reflects.
	Revision Revision
	// NodeID is the responding node, and Term is its Raft term.
	NodeID uint32
	Term   uint64
}

// KeyValue is a key and its value, as of one revision.
type KeyValue struct {
	// Key may contain any bytes.
	Key string
	// Value belongs to the caller, who may change it.
	Value []byte
	// CreateRevision is the revision that created the key, and ModRevision is the revision that last changed it.
	CreateRevision, ModRevision Revision
	// Version counts the changes since the key was created; 1 for a new key.
	Version uint64
	// Lease is the lease that the key is attached to, or 0 if there is none.
	Lease LeaseID
}

// Keys is a range of keys, in byte order.
//
// In a read, an empty bound means no bound, so the zero value and an empty prefix select every key. A deletion rejects them
// with ErrInvalidArgument, because they may come from an unset variable: see [Client.DeleteRange].
type Keys struct {
	// The bounds: start is inclusive, end exclusive; empty: no bound.
	start, end string
	// Whether the caller has asked for a range without an end.
	isOpen bool
}

// AllKeys returns the range of every key.
func AllKeys() Keys {
	return Keys{isOpen: true}
}

// Prefix returns the range of the keys that begin with prefix.
func Prefix(prefix string) Keys {
	// The end is the prefix up to its last byte below 0xff, which is incremented. Without such a byte there is no end.
	for last := len(prefix) - 1; last >= 0; last-- {
		if prefix[last] != 0xff {
			return Keys{start: prefix, end: prefix[:last] + string([]byte{prefix[last] + 1})}
		}
	}
	return From(prefix)
}

// From returns the range from start (inclusive), with no upper bound.
func From(start string) Keys {
	return Keys{start: start, isOpen: start != ""}
}

// Between returns the range from start (inclusive) to end (exclusive).
func Between(start, end string) Keys {
	return Keys{start: start, end: end}
}

// Key returns the range of one key.
func Key(key string) Keys {
	return Keys{start: key, end: key + "\x00"}
}

func (k Keys) append(b []byte) []byte {
	return appendKeyRange(b, k.start, k.end)
}

// The range as a deletion sends it. The library rejects empty bounds there, and has a spelling for deliberate ones.
func (k Keys) forDeletion() Keys {
	if !k.isOpen {
		return k
	}
	return Keys{start: cmp.Or(k.start, "\x00"), end: "\x00open"}
}

func (h *Header) read(b []byte) error {
	m, err := readResponseHeader(b)
	*h = Header{
		ClusterID: m.clusterId,
		Epoch:     m.epoch,
		Revision:  Revision(m.revision),
		NodeID:    uint32(m.nodeId),
		Term:      m.term,
	}
	return err
}

func (kv *KeyValue) read(b []byte) error {
	m, err := readKeyValue(b)
	*kv = KeyValue{
		Key:            string(m.key),
		Value:          append([]byte{}, m.value...),
		CreateRevision: Revision(m.createRevision),
		ModRevision:    Revision(m.modRevision),
		Version:        m.version,
		Lease:          LeaseID(m.lease),
	}
	return err
}
