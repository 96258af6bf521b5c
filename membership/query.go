package membership

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"
)

// Reply is a member's answer to a Query.
type Reply struct {
	From string
	Data []byte
}

// Handler answers queries from any member, including this one. Calls run concurrently, each on its own goroutine. ctx
// is cancelled when the query times out or the member closes. Close waits for handlers, so a Handler must call Close,
// Leave or Shutdown only on another goroutine. A returned error is sent to the caller as text.
type Handler func(ctx context.Context, from string, data []byte) ([]byte, error)

// ErrUnanswered is Query's error for a member that has no Handler for the topic, or whose Handler failed. Send returns
// the same error for a member that did not take the message.
var ErrUnanswered = errors.New("membership: not answered")

// Answer registers f for queries on a topic, until stop is called. f replaces any earlier Handler of that topic.
func (m *Members) Answer(topic string, f Handler) (stop func()) {
	h := &f
	m.handlersMu.Lock()
	defer m.handlersMu.Unlock()

	if m.handlers == nil {
		m.handlers = map[string]*Handler{}
	}

	m.handlers[topic] = h
	return func() {
		m.handlersMu.Lock()
		defer m.handlersMu.Unlock()
		if m.handlers[topic] == h {
			delete(m.handlers, topic)
		}
	}
}

// Query sends a request to all live members, including this one, and yields one pair per member as the replies arrive.
// Each pair has the member's name and either its answer or an error: ErrUnanswered, a network error or ctx's error.
//
// Requests and replies use streams, so they survive packet loss, and may be up to 1 MiB each. A larger request yields
// ErrTooLarge for every member.
func (m *Members) Query(ctx context.Context, topic string, data []byte) iter.Seq2[Reply, error] {
	data = slices.Clone(data)
	return func(yield func(Reply, error) bool) {
		m.queryAddrs(ctx, m.upAddrs(), topic, data, yield)
	}
}

// QueryMembers is Query for the named members alone. QueryMembers yields one pair per distinct name, with ErrNotUp for
// a member that is unknown or down. To ask by label or distance, take the names from All or Nearest.
func (m *Members) QueryMembers(ctx context.Context, names []string, topic string, data []byte) iter.Seq2[Reply, error] {
	names, data = slices.Compact(slices.Sorted(slices.Values(names))), slices.Clone(data)
	return func(yield func(Reply, error) bool) {
		members := map[string]netip.AddrPort{}
		for _, name := range names {
			if x, _ := m.Member(name); x.State.Up() {
				members[name] = x.Addr
			} else if !yield(Reply{From: name}, fmt.Errorf("membership: asking %s: %w", name, ErrNotUp)) {
				return
			}
		}
		m.queryAddrs(ctx, members, topic, data, yield)
	}
}

func (m *Members) queryAddrs(
	ctx context.Context, members map[string]netip.AddrPort, topic string, data []byte, yield func(Reply, error) bool,
) {
	body, err := encodeTopicBody(topic, data)
	if err != nil {
		for name := range members {
			if !yield(Reply{From: name}, fmt.Errorf("membership: asking %s: %w", name, err)) {
				break
			}
		}
		return
	}

	req := rpcRequest{methodQuery, m.ownWireName(), body}
	m.callMembers(ctx, members, req, func(name string, answer []byte, err error) bool {
		return yield(Reply{name, answer}, err)
	})
}

func encodeTopicBody(topic string, data []byte) ([]byte, error) {
	if len(topic) > 255 {
		return nil, ErrTooLarge
	}
	return slices.Concat([]byte{byte(len(topic))}, []byte(topic), data), nil
}

func decodeTopicBody(body []byte) (topic string, data []byte, err error) {
	if len(body) < 1 || len(body) < 1+int(body[0]) {
		return "", nil, errMalformedMessage
	}
	end := 1 + int(body[0])
	return string(body[1:end]), body[end:], nil
}

// handleQueryRequest serves methodQuery with the topic's Handler.
func (m *Members) handleQueryRequest(ctx context.Context, req rpcRequest) ([]byte, error) {
	topic, data, err := decodeTopicBody(req.body)
	if err != nil {
		return nil, err
	}

	m.handlersMu.Lock()
	handler := m.handlers[topic]
	m.handlersMu.Unlock()

	if handler == nil {
		return nil, fmt.Errorf("no handler for topic %q", topic)
	}

	from, _, _ := splitWireName(req.wire) // validated when it was decoded
	return (*handler)(ctx, from, data)
}

// upAddrs returns the addresses of the live members, by name.
func (m *Members) upAddrs() map[string]netip.AddrPort {
	m.mu.Lock()
	defer m.mu.Unlock()
	up := map[string]netip.AddrPort{}
	for name, x := range m.view.members {
		if x.State.Up() {
			up[name] = x.Addr
		}
	}
	return up
}
