package membership

import (
	"strconv"

	"github.com/hashicorp/memberlist"
)

// retransmitMult times the number of digits of the cluster size is how often a message is retransmitted. memberlist's
// default of 4 loses messages in small clusters, where it amounts to about one round.
const retransmitMult = 6

// unsendableMessage fits in no packet. Its bytes are never read or written.
var unsendableMessage [64 << 10]byte

// broadcast is one of our messages in the gossip queue. A newer one with the same name replaces it.
type broadcast struct {
	name string
	msg  []byte
	done func() // optional; called once, after the last retransmission or on replacement
}

func (b *broadcast) Name() string    { return b.name }
func (b *broadcast) Message() []byte { return b.msg }
func (b *broadcast) Finished() {
	if b.done != nil {
		b.done()
	}
}

func (b *broadcast) Invalidates(o memberlist.Broadcast) bool {
	ob, ok := o.(*broadcast)
	return ok && ob.name == b.name
}

func (in *inbox) GetBroadcasts(overhead, limit int) [][]byte {
	if in.queue.NumQueued() <= 1 { // only the anchor
		return nil
	}
	return in.queue.GetBroadcasts(overhead, limit)
}

func (in *inbox) broadcastAttributes(r attributeRecord) {
	if len(r.raw) <= maxGossipedAttributes {
		in.queue.QueueBroadcast(&broadcast{name: "record/" + r.wire, msg: r.encodeMessage()})
	}
}

func (in *inbox) broadcastPublication(p publication) {
	if in.queue.NumQueued() > 2*maxQueuedBroadcasts {
		return // other members relay it too
	}
	in.queue.QueueBroadcast(&broadcast{
		name: "post/" + p.wire + "/" + strconv.FormatUint(p.seq, 36),
		msg:  p.encodeMessage(),
	})
}

func (in *inbox) broadcastIntent(i intent, done func()) {
	in.queue.QueueBroadcast(&broadcast{name: "intent/" + i.wire, msg: i.encodeMessage(), done: done})
}
