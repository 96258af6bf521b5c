package zones

import (
	"context"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Count is a number of packets and their bytes. For an accepted connection, only packets before the first reply are
// counted.
type Count struct{ Packets, Bytes uint64 }

func (c *Count) addTraffic(packets, bytes uint64) { c.Packets += packets; c.Bytes += bytes }

// Counters holds the kernel's counters. Rules and NoRule count since the table was created, the others since the last
// change of the firewall.
type Counters struct {
	Rules     []Count // packets that each rule decided, in the order of Firewall.Rules
	Limited   Count   // dropped beyond Rule.Limit
	NoRule    Count   // refused: no rule matches
	Spoofed   Count   // dropped: the source does not belong behind its interface
	Nowhere   Count   // dropped: from or to no zone
	Untracked Count   // dropped: invalid or untracked in conntrack
	Cut       Count   // dropped or reset: flows that new rules forbid
}

// countOfRule returns the total to which the rules with this name count, or nil.
func (c *Counters) countOfRule(name string) *Count {
	switch name {
	case ruleUntracked:
		return &c.Untracked
	case ruleUnknown, ruleNowhere:
		return &c.Nowhere
	case ruleSpoofed:
		return &c.Spoofed
	case ruleLimited:
		return &c.Limited
	case nft.RevokedRuleID:
		return &c.Cut
	}
	return nil
}

// Counters reads the counters back from the kernel. Before the first Apply, all counters are zero.
func (e *Enforcer) Counters(ctx context.Context) (Counters, error) {
	var all Counters
	err := e.owner.Do(ctx, func(ctx context.Context) error {
		if e.fw == nil {
			return nil
		}

		table, err := e.owner.Conn.ReadLayout(ctx)
		if err != nil || table.Set(setOutcomes) == nil || table.Set(setLate) == nil {
			return err
		}

		for i := range table.Chains {
			for _, r := range table.Chains[i].Rules {
				name, _, _ := strings.Cut(r.ID, "-")
				if c := all.countOfRule(name); c != nil {
					c.addTraffic(r.Packets, r.Bytes)
				}
			}
		}

		all.Rules = make([]Count, len(e.fw.def.Rules))
		outcomes := e.fw.Compile(e.table).outcomes
		for _, set := range []string{setOutcomes, setLate} {
			elements, err := e.owner.Conn.ReadElements(ctx, table.Set(set))
			if err != nil {
				return err
			}

			for _, x := range elements {
				c := &all.NoRule
				if rule, ours := outcomes[numberIn(x.Key)]; !ours {
					continue
				} else if rule != none {
					c = &all.Rules[rule]
				}
				c.addTraffic(x.Packets, x.Bytes)
			}
		}

		return nil
	})

	if err != nil {
		return Counters{}, fmt.Errorf("netpolicy/zones: reading counters: %w", err)
	}

	return all, nil
}
