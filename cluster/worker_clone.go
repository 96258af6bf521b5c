package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
)

// ErrCloned stops a worker whose key is in use on another machine, as after a disk was copied. The machine that has the
// worker's lease keeps the lease. The refused worker kills its pods, and [Open] returns ErrCloned for its directory
// until the file worker/cloned in Config.Dir is removed.
var ErrCloned = trust.ErrCloned

// cloneWarningLife is long, since a refused clone does not call again.
const cloneWarningLife = time.Hour

// answerRival is the peer.Handler with which a worker shows that it is alive, when another process wants its lease.
func (w *worker) answerRival(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var rival workerapi.Rival
	if err := json.Unmarshal(args, &rival); err != nil {
		return nil, err
	}

	own := w.uplink.Process()
	if own.Excludes(rival.Process) && !w.heartbeat.LeaseEnd().IsZero() {
		w.cloneSeenAt.Store(new(time.Now()))
		w.conditions.Report(conditions.Cloned, fmt.Sprintf(
			"two machines have the key of %s: %v runs its pods, and %v is refused; "+
				"empty the node's directory on the copy, and do not forget the node", w.name, w.addr.Addr(), rival.From))
	}

	return func(_ context.Context, c *peer.Conn) error { return c.SendLine(own) }, nil
}

func (w *worker) expireCloneWarning() {
	if at := w.cloneSeenAt.Load(); at != nil && time.Since(*at) > cloneWarningLife {
		w.conditions.Report(conditions.Cloned, "")
	}
}
