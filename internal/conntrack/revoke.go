package conntrack

import "context"

// AllFlows lists all flows of IPv4 and IPv6.
func (c *Conn) AllFlows(ctx context.Context) (flows []Flow, err error) {
	for _, ipv6 := range [...]bool{false, true} {
		list, err := c.Flows(ctx, Filter{IPv6: ipv6})
		if err != nil {
			return nil, err
		}
		flows = append(flows, list...)
	}
	return flows, nil
}

// MarkRevoked sets a bit in the mark of each flow for which revoked is true, and clears it in all others. It returns
// the number of flows that were newly marked. Rules then reset or drop the packets of marked flows.
//
// Deleting the entry instead would not end a TCP connection: the next reply would create a new entry in the opposite
// direction, which the rules may allow.
func (c *Conn) MarkRevoked(
	ctx context.Context, flows []Flow, bit uint32, revoked func(Flow) bool,
) (marked uint64, err error) {
	for _, f := range flows {
		mark := uint32(0)
		if revoked(f) {
			mark = bit
		}
		if f.Mark&bit == mark {
			continue
		}

		if err := c.SetMark(ctx, f.Orig, mark, bit); err != nil {
			return marked, err
		}

		if mark != 0 {
			marked++
		}
	}

	return marked, nil
}
