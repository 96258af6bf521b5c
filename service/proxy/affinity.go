package proxy

import (
	"encoding/binary"
	"hash/fnv"
	"math"
	"net/netip"
	"sync"
	"time"
)

// affinityTable remembers each client's last endpoint, for the Userspace mode and for Dialer. The zero value is ready
// to use. An entry whose endpoint is no longer a target is ignored but not erased, so the client returns to it unless
// it has connected elsewhere in the meantime.
type affinityTable struct {
	mu      sync.Mutex
	entries map[netip.Addr]affinityEntry
}

type affinityEntry struct {
	to    netip.AddrPort
	until time.Time
}

// maxAffinityClients limits the entries of one table.
const maxAffinityClients = 1 << 16

// lastEndpoint returns the client's endpoint, or the zero address if it has none or the entry has expired.
func (a *affinityTable) lastEndpoint(client netip.Addr, now time.Time) netip.AddrPort {
	a.mu.Lock()
	defer a.mu.Unlock()
	v, ok := a.entries[client]
	if !ok || !now.Before(v.until) {
		delete(a.entries, client)
		return netip.AddrPort{}
	}
	return v.to
}

// rememberEndpoint records a client's endpoint. If the table is full, it evicts another client.
func (a *affinityTable) rememberEndpoint(client netip.Addr, to netip.AddrPort, now time.Time, timeout time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.entries == nil {
		a.entries = map[netip.Addr]affinityEntry{}
	}

	if _, has := a.entries[client]; !has && len(a.entries) >= maxAffinityClients {
		looked := 0
		for k, v := range a.entries { // prefer an expired entry among the first few
			looked++
			if looked == 8 || !now.Before(v.until) {
				delete(a.entries, k)
				break
			}
		}
	}

	a.entries[client] = affinityEntry{to, now.Add(timeout)}
}

// rendezvousScore is the score of weighted rendezvous hashing: a client uses the endpoint with the highest. Removing an
// endpoint moves only its own clients, and a new one takes its share from all others.
func rendezvousScore(client netip.Addr, to netip.AddrPort, weight int) float64 {
	h := fnv.New64a()
	h.Write(client.AsSlice())
	h.Write(to.Addr().AsSlice())
	h.Write(binary.BigEndian.AppendUint16(nil, to.Port()))
	x := h.Sum64() // FNV mixes its last bytes poorly, so apply MurmurHash3's finalizer
	x = (x ^ x>>33) * 0xff51afd7ed558ccd
	x = (x ^ x>>33) * 0xc4ceb9fe1a85ec53
	part := (float64((x^x>>33)>>11) + 0.5) / (1 << 53) // uniform in (0, 1)
	return -float64(weight) / math.Log(part)
}
