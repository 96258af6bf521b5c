package dns

import (
	"bytes"
	"context"
	"encoding/binary"
	"net/netip"
	"time"

	mdns "github.com/miekg/dns"
)

const (
	hookTimeout  = time.Second // for a call of Config.Answered, including its time in the queue
	hookWorkers  = 64          // concurrent calls
	hookQueueLen = 1024        // answers that wait for a worker
)

// answerHook delays answers until Config.Answered has returned. A nil hook delays nothing.
type answerHook struct {
	answered func(ctx context.Context, client netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) error
	names    *suffixTable[bool] // Config.AnsweredNames
	queue    chan heldAnswer
}

// heldAnswer is an answer in the hook's queue.
type heldAnswer struct {
	*pendingQuery
	reply    []byte
	deadline time.Time
}

// appliesTo reports whether reply must pass through the hook.
func (g *answerHook) appliesTo(q *query, reply []byte) bool {
	const answerCount = 6 // offset in the header
	if g == nil || len(reply) < headerLen || binary.BigEndian.Uint16(reply[answerCount:]) == 0 {
		return false
	}
	if q.ordinary && q.searched == "" {
		return g.names.matchLabels(q.name, q.starts[:q.labels+1])
	}
	return g.names.matchName(q.resolvedName())
}

// resolvedName returns the name that the client wants to resolve, without the suffix of a server-side search.
func (q *query) resolvedName() string {
	if q.searched != "" {
		return q.searched
	}
	return string(q.name)
}

// holdAnswer queues reply for the hook. If the queue is full, the client gets SERVFAIL.
func (g *answerHook) holdAnswer(l *pendingQuery, reply []byte) {
	select {
	case g.queue <- heldAnswer{l, bytes.Clone(reply), time.Now().Add(hookTimeout)}:
	default:
		l.sendReply(nil)
	}
}

// runWorker processes the queue until ctx ends.
func (g *answerHook) runWorker(ctx context.Context) {
	for {
		select {
		case h := <-g.queue:
			if g.callAnswered(ctx, h) != nil {
				h.reply = nil
			}
			h.sendReply(h.reply)
		case <-ctx.Done():
			return
		}
	}
}

func (g *answerHook) callAnswered(ctx context.Context, h heldAnswer) error {
	addrs, ttl, err := replyAddrs(h.reply)
	if err != nil || len(addrs) == 0 {
		return err
	}

	ctx, cancel := context.WithDeadline(ctx, h.deadline)
	defer cancel()

	if err := ctx.Err(); err != nil {
		return err
	}

	return g.answered(ctx, h.from.Addr(), h.resolvedName(), addrs, ttl)
}

// replyAddrs returns the addresses in the answer and additional sections, and the lowest TTL in these sections.
func replyAddrs(reply []byte) (addrs []netip.Addr, ttl time.Duration, err error) {
	var m mdns.Msg
	if err := m.Unpack(reply); err != nil {
		return nil, 0, err
	}

	least := uint32(1<<32 - 1)
	for _, rr := range append(m.Answer, m.Extra...) {
		var ip []byte
		switch rr := rr.(type) {
		case *mdns.A:
			ip = rr.A.To4()
		case *mdns.AAAA:
			ip = rr.AAAA
		case *mdns.OPT:
			continue
		}

		least = min(least, rr.Header().Ttl)
		if a, ok := netip.AddrFromSlice(ip); ok {
			addrs = append(addrs, a)
		}
	}

	return addrs, time.Duration(least) * time.Second, nil
}
