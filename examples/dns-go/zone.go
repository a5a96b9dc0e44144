package main

import (
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	dengine "d-engine.example/d-engine.git/go"
	"github.com/miekg/dns"
)

// Where the records are: a key dns/<name>/<type> has a line for each record, with its time to live and its data.
// Each instance of a service has a key of its own, dns/<name>/<type>/<instance>.
const prefix = "dns/"

// How long resolvers may cache that a name does not exist, in seconds.
const negativeTTL = 5

// Zone is a copy of a zone's records in memory, from which all answers are made.
type Zone struct {
	origin string
	soa    dns.RR

	mu sync.RWMutex
	// The records of each valid key. A set has a key for each instance, and for each spelling of its name.
	keys map[recordSet]map[string][]dns.RR
	// The records that are served: those of all keys of the set.
	sets map[recordSet][]dns.RR
	// The number of record sets at each name and below it. A name without any does not exist.
	names map[string]int
}

type recordSet struct {
	name string
	kind uint16
}

// NewZone makes an empty zone.
func NewZone(origin string) *Zone {
	origin = dns.CanonicalName(origin)
	soa := &dns.SOA{
		Hdr: dns.RR_Header{Name: origin, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: negativeTTL},
		Ns:  origin, Mbox: origin, Serial: 1, Refresh: 3600, Retry: 600, Expire: 86400, Minttl: negativeTTL,
	}
	return &Zone{
		origin: origin, soa: soa,
		keys: map[recordSet]map[string][]dns.RR{}, sets: map[recordSet][]dns.RR{}, names: map[string]int{},
	}
}

// Replace replaces all records at once.
func (z *Zone) Replace(kvs []*dengine.KeyValue) {
	z.mu.Lock()
	defer z.mu.Unlock()
	clear(z.keys)
	clear(z.sets)
	clear(z.names)
	for _, kv := range kvs {
		z.set(kv.Key, kv.Value)
	}
}

// Apply applies the events of one update at once, so that no query sees a part of a transaction.
func (z *Zone) Apply(events []dengine.Event) {
	z.mu.Lock()
	defer z.mu.Unlock()
	for _, event := range events {
		z.set(event.KV.Key, event.KV.Value)
	}
}

// Sets the records of a key; an empty value, as after a deletion, removes them. The zone must be locked.
func (z *Zone) set(key string, value []byte) {
	name, kind, ok := strings.Cut(strings.TrimPrefix(key, prefix), "/")
	kind, _, _ = strings.Cut(kind, "/")
	set := recordSet{dns.CanonicalName(name), dns.StringToType[strings.ToUpper(kind)]}
	if !ok || set.kind == dns.TypeNone || set.kind == dns.TypeSOA || !dns.IsSubDomain(z.origin, set.name) {
		return
	}
	records, err := parse(set, string(value))
	if err != nil {
		slog.Warn("left out", "key", key, "problem", err)
	}
	keys := z.keys[set]
	if keys == nil {
		keys = map[string][]dns.RR{}
	}
	if len(records) > 0 {
		keys[key] = records
	} else {
		delete(keys, key)
	}
	z.count(set.name, len(keys) > 0, len(z.sets[set]) > 0)
	if len(keys) == 0 {
		delete(z.keys, set)
		delete(z.sets, set)
		return
	}
	z.keys[set], z.sets[set] = keys, merge(set.kind, keys)
}

// The records of all keys as one set, which has no duplicates and one TTL, the lowest (RFC 2181, section 5).
func merge(kind uint16, keys map[string][]dns.RR) []dns.RR {
	var records []dns.RR
	ttl := uint32(math.MaxUint32)
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		for _, record := range keys[key] {
			records = append(records, dns.Copy(record))
			ttl = min(ttl, record.Header().Ttl)
		}
	}
	// A name is an alias of at most one other.
	if kind == dns.TypeCNAME {
		return records[:1]
	}
	for _, record := range records {
		record.Header().Ttl = ttl
	}
	return dns.Dedup(records, nil)
}

func (z *Zone) count(name string, is, was bool) {
	change := 0
	if is && !was {
		change = 1
	} else if was && !is {
		change = -1
	}
	for ; name != z.origin && name != ""; name = parentOf(name) {
		if z.names[name] += change; z.names[name] == 0 {
			delete(z.names, name)
		}
	}
}

// The name without its first label. The root is the empty string.
func parentOf(name string) string {
	next, _ := dns.NextLabel(name, 0)
	return name[next:]
}

func parse(set recordSet, lines string) ([]dns.RR, error) {
	var records []dns.RR
	for line := range strings.Lines(lines) {
		ttl, data, _ := strings.Cut(strings.TrimSpace(line), " ")
		if ttl == "" {
			continue
		}
		seconds, err := strconv.ParseUint(ttl, 10, 31)
		if err != nil {
			return nil, fmt.Errorf("%q is not a TTL in seconds", ttl)
		}
		record, err := dns.NewRR(fmt.Sprintf(". %d IN %s %s", seconds, dns.TypeToString[set.kind], data))
		if err != nil {
			return nil, err
		}
		if record == nil || record.Header().Rrtype != set.kind {
			return nil, fmt.Errorf("%q is no data of such a record", data)
		}
		record.Header().Name = set.name
		// The parser accepts a record without data, which only a dynamic update may contain.
		if _, err := dns.PackRR(record, make([]byte, dns.Len(record)+1), 0, nil, false); err != nil {
			return nil, err
		}
		if data == "" || record.Header().Rdlength == 0 {
			return nil, fmt.Errorf("%q has no record data", strings.TrimSpace(line))
		}
		records = append(records, record)
	}
	return records, nil
}

// ServeDNS answers one question.
func (z *Zone) ServeDNS(to dns.ResponseWriter, request *dns.Msg) {
	answer := new(dns.Msg).SetReply(request)
	if len(request.Question) == 1 && request.Opcode == dns.OpcodeQuery {
		z.answer(answer, request.Question[0])
	} else {
		answer.Rcode = dns.RcodeNotImplemented
	}
	if to.LocalAddr().Network() == "udp" {
		size := dns.MinMsgSize
		if options := request.IsEdns0(); options != nil {
			size = max(size, int(options.UDPSize()))
			answer.SetEdns0(dns.DefaultMsgSize, false)
		}
		answer.Truncate(size)
	} else if answer.Truncate(dns.MaxMsgSize); answer.Truncated {
		// Truncate has tried compression, and there is no larger transport that the resolver could turn to.
		slog.Warn("the response exceeds 64 KiB: remove records", "name", request.Question[0].Name)
		answer = new(dns.Msg).SetRcode(request, dns.RcodeServerFailure)
	}
	if err := to.WriteMsg(answer); err != nil {
		slog.Debug("cannot send the response", "to", to.RemoteAddr(), "problem", err)
	}
}

// How many aliases are followed, as they may form a loop.
const aliasesMax = 8

func (z *Zone) answer(answer *dns.Msg, question dns.Question) {
	name := dns.CanonicalName(question.Name)
	if question.Qclass != dns.ClassINET || !dns.IsSubDomain(z.origin, name) {
		answer.Rcode = dns.RcodeRefused
		return
	}
	answer.Authoritative = true
	z.mu.RLock()
	defer z.mu.RUnlock()
	for range aliasesMax {
		if name == z.origin && question.Qtype == dns.TypeSOA {
			answer.Answer = append(answer.Answer, z.soa)
			return
		}
		source := z.source(name)
		if records := z.sets[recordSet{source, question.Qtype}]; len(records) > 0 {
			answer.Answer = appendAs(answer.Answer, name, records)
			return
		}
		alias := z.sets[recordSet{source, dns.TypeCNAME}]
		if len(alias) == 0 {
			break
		}
		answer.Answer = appendAs(answer.Answer, name, alias)
		name = dns.CanonicalName(alias[0].(*dns.CNAME).Target)
		if !dns.IsSubDomain(z.origin, name) {
			return
		}
	}
	if !z.exists(z.source(name)) {
		answer.Rcode = dns.RcodeNameError
	}
	answer.Ns = append(answer.Ns, z.soa)
}

func (z *Zone) exists(name string) bool {
	return name == z.origin || name == "" || z.names[name] > 0
}

// The name whose records answer for this one: itself if it exists, or else the wildcard below its closest ancestor that
// exists (RFC 4592).
func (z *Zone) source(name string) string {
	if z.exists(name) {
		return name
	}
	for !z.exists(name) {
		name = parentOf(name)
	}
	return "*." + name
}

// Appends the records under this name, which differs from their own if they are a wildcard's.
func appendAs(answer []dns.RR, name string, records []dns.RR) []dns.RR {
	for _, record := range records {
		if record.Header().Name != name {
			record = dns.Copy(record)
			record.Header().Name = name
		}
		answer = append(answer, record)
	}
	return answer
}
