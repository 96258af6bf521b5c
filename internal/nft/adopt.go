package nft

import (
	"context"
	"errors"
)

// AdoptConnections gives a conntrack entry to each TCP connection that has a socket in the Owner's network namespace,
// or in one that a veth connects to it. Call it before a table that filters is created: conntrack only runs while some
// rule needs it, and takes the first packet that it sees of an older connection for the client's.
//
// Other namespaces need CAP_SYS_ADMIN. A failure is only logged, since it is no reason to do without the rules. The
// Owner must have a Conntrack, and watch its host.
func (o *Owner) AdoptConnections(ctx context.Context) {
	if o.host.openErr != nil { // the check of the host reports it
		return
	}

	connections, err := listOpenConnections(o.host.netns)
	for _, c := range connections {
		if adoptErr := o.Conntrack.AdoptTCP(ctx, c); adoptErr != nil {
			err = errors.Join(err, adoptErr)
			break
		}
	}

	if err != nil && ctx.Err() == nil {
		o.Log.Warn("connections that are older than the rules may be taken for new ones",
			"by", o.cfg.Component, "error", err)
	}
}
