package membership

import (
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// dropCounter counts refused traffic by reason, and logs each reason at most once a minute. It keeps no state per
// sender, because senders are not authenticated.
type dropCounter struct {
	logs *asyncLog

	mu       sync.Mutex
	count    [len(dropMessages)]uint64
	loggedAt [len(dropMessages)]time.Time
}

// countDrop records one refusal. from may be nil.
func (d *dropCounter) countDrop(reason packet.DropReason, from net.Addr, attrs ...slog.Attr) {
	d.mu.Lock()
	d.count[reason]++
	n, now := d.count[reason], time.Now()

	shouldLog := d.loggedAt[reason].IsZero() || now.Sub(d.loggedAt[reason]) >= time.Minute
	if shouldLog {
		d.loggedAt[reason] = now
	}
	d.mu.Unlock()

	if !shouldLog {
		return
	}

	attrs = append(attrs, slog.Uint64("count", n))
	if from != nil {
		attrs = append(attrs, slog.String("from", from.String()))
	}

	d.logs.logAttrs(slog.LevelWarn, dropMessages[reason], attrs...)
}

// dropsFor returns the count for one reason.
func (d *dropCounter) dropsFor(reason packet.DropReason) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.count[reason]
}

var dropMessages = [...]string{
	packet.OtherCluster: "traffic of another cluster refused",
	packet.BadKey:       "traffic refused: the keys or shared secrets differ, or only one side encrypts",
	packet.NoIdentity:   "traffic refused: only one of the two members has a shared secret or certificate (Config.TLS)",
	packet.Malformed:    "malformed traffic refused",
	packet.Conflict:     "another live node has our name",
	packet.NotAdmitted:  "a member was not admitted",
	packet.BadIdentity:  "a certificate or signature refused",
}
