package membership

import (
	"encoding/binary"
	"hash/fnv"
	"time"

	"github.com/hashicorp/memberlist"
)

// AckPayload returns two hashes of our view, followed by our coordinate. The first hash covers the names of the live
// members, the second all state that should be equal everywhere.
func (in *inbox) AckPayload() []byte {
	in.mu.Lock()
	defer in.mu.Unlock()
	hashes := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, in.namesHash),
		in.stateHash^in.intentsHash)
	return in.coordinates.ownCoordinate().appendEncoded(hashes)
}

// NotifyPingComplete requests a push/pull with a member whose view differs from ours. Different names always trigger
// one. Other differences are usually updates that gossip is about to deliver, so they count only after a quiet period.
// Without this repair, a suspicion that was refuted elsewhere ends in a false failure, because the suspect ignores
// accusations that are older than its refutation.
func (in *inbox) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, payload []byte) {
	in.mu.Lock()
	if _, up := in.up[n.Name]; up {
		in.coordinates.observeAck(n.Name, rtt, payload[min(16, len(payload)):])
	}
	in.mu.Unlock()

	if len(payload) < 16 {
		return
	}

	names, full := binary.BigEndian.Uint64(payload), binary.BigEndian.Uint64(payload[8:])
	in.mu.Lock()
	if names == in.namesHash {
		in.agreedAt = time.Now()
	}

	differs := names != in.namesHash || full != in.stateHash^in.intentsHash && time.Since(in.changedAt) > in.quietPeriod
	if differs && !in.closed && in.repairAddr == "" {
		in.repairAddr = n.Address()
	} else {
		differs = false
	}
	in.mu.Unlock()

	if differs {
		in.wakeReader()
	}
}

// agreedWithin reports whether another member had the same set of live members within the window.
func (in *inbox) agreedWithin(window time.Duration) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return time.Since(in.agreedAt) < window
}

func (in *inbox) encodeNamesHash() []byte {
	in.mu.Lock()
	defer in.mu.Unlock()
	return binary.BigEndian.AppendUint64(nil, in.namesHash)
}

// setIntentsHash stores the hash of the intents that every member should know.
func (in *inbox) setIntentsHash(h uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.intentsHash != h {
		in.intentsHash = h
		in.changedAt = time.Now()
	}
}

// hashViewEntry mixes its bits well enough that the XOR of many entries serves as a hash of the whole set.
func hashViewEntry(name string, meta []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name)) // never fails
	_, _ = h.Write(append([]byte{0}, meta...))
	x := h.Sum64()
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

// startPushPull exchanges the full state with another member in the background. m.mu must be held.
func (m *Members) startPushPull(addr string, now time.Time) {
	m.repairedAt = now
	m.count.repairs.Add(1)
	m.wg.Go(func() { _ = m.node.Load().pushPull(addr) }) // after a failure, the same cause triggers a retry
}
