package nft

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// TryPlan has the kernel check a table like p, as "nft -c" does: the transaction is never committed, so no packet sees
// it. netns is as in Config. If the kernel lacks a feature, the error matches errors.ErrUnsupported, and names the
// kernel's release and the object that it refused.
func TryPlan(netns string, p *Plan) error {
	c, err := openForTrial(netns)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.tryPlan(p)
}

func openForTrial(netns string) (*Conn, error) {
	return Open(Config{NetNS: netns, Table: "clusterparts-try-" + strconv.FormatUint(rand.Uint64(), 36)})
}

func (c *Conn) tryPlan(p *Plan) error {
	d := Diff(nil, p.withoutRepetition())
	// Recent kernels do not report a rule in the wrong hook if the same unfinished transaction creates its table.
	if c.createOwnedTable() == nil {
		d.NewTable = false
		defer func() { _ = c.DeleteTable(context.Background()) }() // a child that is being started may share the socket
	}

	t := c.newBatch(0)
	t.checkOnly = true
	t.addDelta(d, nil)

	err := c.sendBatch(t, "trying the rules")
	for _, refusal := range []syscall.Errno{syscall.EOPNOTSUPP, syscall.ENOENT, syscall.EINVAL, syscall.ERANGE} {
		if errors.Is(err, refusal) {
			return fmt.Errorf("%w: %w on Linux %s", err, errors.ErrUnsupported, kernelRelease())
		}
	}

	return err
}

// createOwnedTable creates an empty table that the kernel deletes with the socket, so that a crash leaves nothing.
func (c *Conn) createOwnedTable() error {
	const owner = 2 // NFT_TABLE_F_OWNER
	t := c.newBatch(0)
	t.addMessage(msgNewTable, unix.NLM_F_CREATE, func(b []byte) []byte {
		return appendU32(appendString(b, unix.NFTA_TABLE_NAME, t.table), unix.NFTA_TABLE_FLAGS, owner)
	})
	return c.sendBatch(t, "trying the rules")
}

// withoutRepetition returns a table with the same features that fits an ordinary user's transaction: all sets with
// their first elements, all chains, and each rule that has an expression which no rule before it has.
func (p *Plan) withoutRepetition() *Plan {
	const maxElements = 32
	small := &Plan{Table: p.Table, Sets: slices.Clone(p.Sets), Chains: slices.Clone(p.Chains)}
	for i, s := range p.Sets {
		small.Sets[i].Elements = s.Elements[:min(len(s.Elements), maxElements)]
	}

	seen := map[string]bool{}
	for i, c := range p.Chains {
		small.Chains[i].Rules = slices.DeleteFunc(slices.Clone(c.Rules), func(r Rule) bool {
			before := len(seen)
			for _, e := range r.Exprs {
				key := string(digestInput(e))
				switch e.(type) {
				case *Reject, *NAT, *Masq, *Fib: // each is valid in some hooks only
					key += c.Name
				}
				seen[key] = true
			}

			return len(seen) == before && !c.isBase()
		})
	}

	return small
}
