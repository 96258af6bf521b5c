package conntrack

import "context"

// AllFlows lists all flows of IPv4 and IPv6, in one walk of the table.
func (c *Conn) AllFlows(ctx context.Context) ([]Flow, error) {
	return c.listFlows(ctx, familyAny, Filter{})
}

// MarkRevoked sets a bit in the mark of each flow for which revoked is true. It returns the number of flows that were
// newly marked. Rules then reset or drop the packets of marked flows.
//
// Deleting the entry instead would not end a TCP connection: the next reply would create a new entry in the opposite
// direction, which the rules may allow.
//
// The bit is never cleared, because another table that uses it may still forbid the flow. A marked TCP connection is
// over. Any other marked flow that is not revoked is deleted, so that all tables evaluate its next packet.
func (c *Conn) MarkRevoked(
	ctx context.Context, flows []Flow, bit uint32, revoked func(Flow) bool,
) (marked uint64, err error) {
	for _, f := range flows {
		isMarked, isRevoked := f.Mark&bit != 0, revoked(f)
		switch {
		case isRevoked && !isMarked:
			if err := c.SetMark(ctx, f.Orig, bit, bit); err != nil {
				return marked, err
			}
			marked++
		case isMarked && !isRevoked && f.Orig.Proto != TCP:
			if err := c.Delete(ctx, f); err != nil {
				return marked, err
			}
		}
	}

	return marked, nil
}
