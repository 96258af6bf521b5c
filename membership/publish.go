package membership

import (
	"context"
	"fmt"
	"iter"
)

// Message is a message sent with [Members.Publish] or [Members.Send].
type Message struct {
	Topic string
	From  string // the member's name
	Boot  string // of the member
	Seq   uint64 // numbers the published messages of this Boot, from 1; 0 for Send
	Data  []byte // shared between subscribers; do not modify
}

// MaxMessage is the maximum combined size of topic and data in Publish, in bytes. A message must fit in a gossip
// packet.
const MaxMessage = 800

// Publish gossips a message to all live members, including this one. Delivery is best effort and at most once: nearly
// all members receive it within a few gossip intervals, but partitioned members and later joiners miss it. Messages can
// be reordered; Message.Seq gives the sender's order. Gossip carries a few full-size messages per second. For data that
// must not be lost, use Attributes, Query or a store.
//
// Errors: ErrTooLarge; ErrBehind if 1,024 messages are waiting to be sent; clusterparts.ErrClosed after Close; a
// *clusterparts.FieldError for Config.Keys if TLS comes from a CA and no key encrypts the packets.
func (m *Members) Publish(topic string, data []byte) error {
	if m.cfg.keepsDataOutOfPackets() {
		err := configError("Keys", "is required, since TLS from a CA does not encrypt gossip packets; "+
			"set a key, or Plaintext() to publish unencrypted")
		return fmt.Errorf("membership: publishing: %w", err)
	}
	if n := len(topic) + len(data); n > MaxMessage || len(topic) > 255 {
		return fmt.Errorf("%w: a message of %d bytes, limit %d; a topic of %d, limit 255",
			ErrTooLarge, n, MaxMessage, len(topic))
	}

	in := m.inbox()
	in.mu.Lock()
	waiting := len(in.publications)
	in.mu.Unlock()

	if waiting+in.queue.NumQueued() > maxQueuedBroadcasts {
		return fmt.Errorf("membership: publishing: %w", ErrBehind)
	}

	m.mu.Lock()
	if m.closing {
		m.mu.Unlock()
		return m.memberClosedError()
	}

	m.publishSeq++
	p := publication{m.view.self, m.publishSeq, topic, append([]byte{}, data...)}
	in = m.inbox() // that of p's boot
	m.mu.Unlock()

	p.data = append(p.data, in.auth.SignMessage(p.encodeMessage())...)
	in.updateAndWake(func() { in.storeMessage(p) }) // same path as a received message
	return nil
}

// Send delivers a message of up to 1 MiB to the subscribers of a topic on one member, over a stream. Send returns nil
// once the message is queued for the subscribers, so successive calls arrive in order. After a network error, the
// message may have arrived, at most once.
//
// Errors: ErrNotUp; ErrTooLarge; ErrUnanswered if the member has no subscriber, or has a subscriber that is 4,096
// messages or 16 MiB behind; network errors; ctx's error; clusterparts.ErrClosed after Close.
func (m *Members) Send(ctx context.Context, name, topic string, data []byte) error {
	body, err := encodeTopicBody(topic, data)
	if x, _ := m.Member(name); !x.State.Up() {
		err = ErrNotUp
	} else if err == nil {
		_, err = m.callMember(ctx, name, x.Addr, rpcRequest{methodSend, m.ownWireName(), body})
	}

	if err != nil {
		return fmt.Errorf("membership: sending to %s: %w", name, err)
	}

	return nil
}

// handleSendRequest serves methodSend.
func (m *Members) handleSendRequest(req rpcRequest) error {
	topic, data, err := decodeTopicBody(req.body)
	if err != nil {
		return err
	}
	name, boot, _ := splitWireName(req.wire) // validated when it was decoded
	return m.subscriptions.offerToTopic(Message{Topic: topic, From: name, Boot: boot, Data: data})
}

// Subscribe yields the messages published or sent on a topic, from when the iteration starts. The last pair is always
// an error: ctx's error, clusterparts.ErrClosed, or ErrBehind if the subscriber falls 4,096 messages behind.
func (m *Members) Subscribe(ctx context.Context, topic string) iter.Seq2[Message, error] {
	return m.subscriptions.subscribeToTopic(ctx, topic)
}

// deliverPublications delivers new messages to local subscribers and relays them.
func (m *Members) deliverPublications(publications []publication) {
	for _, p := range publications {
		name, boot, _ := splitWireName(p.wire) // validated when it was decoded
		m.subscriptions.deliverToTopic(Message{p.topic, name, boot, p.seq, m.inbox().auth.StripSignature(p.data)})

		// While a first key is being introduced, the message may have arrived encrypted. With no key it has not.
		if m.cfg.keepsDataOutOfPackets() && m.cfg.keys.Decrypts() {
			continue
		}
		m.inbox().broadcastPublication(p)
	}
}
