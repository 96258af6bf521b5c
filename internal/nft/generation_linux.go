package nft

import (
	"context"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// deleteLeftovers deletes the sets and chains of an abandoned or replaced generation. No packet can reach them.
func (c *Conn) deleteLeftovers(ctx context.Context) error {
	var chains, sets []string
	for _, name := range c.leftovers {
		if c.leftoverIsSet[name] && !slices.Contains(sets, name) {
			sets = append(sets, name)
		} else { // a name that a set and a chain share is listed twice
			chains = append(chains, name)
		}
	}

	for _, step := range []struct {
		names []string
		del   func(t *batch, name string)
	}{
		{chains, func(t *batch, name string) { t.delRule(name, 0) }},
		{sets, (*batch).delSet},
		{chains, (*batch).delChain},
	} {
		t := c.newBatch(0)
		for _, name := range step.names {
			step.del(t, name)
			if err := c.flushBatch(ctx, t, false); err != nil {
				return err
			}
		}

		if err := c.flushBatch(ctx, t, true); err != nil {
			return err
		}
	}

	c.leftovers = nil
	return nil
}

// flushBatch sends the batch if now is set, or if it has no room for another message.
func (c *Conn) flushBatch(ctx context.Context, t *batch, now bool) error {
	if t.messages == 0 || !now && len(t.buf)+t.maxListBytes+2048 < c.maxSend {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	err := c.sendBatch(t, "loading "+c.cfg.Table)
	t.buf, t.messages = nil, 0
	return err
}

// batchEndBytes is the size of the message that ends a batch.
const batchEndBytes = 20

// switchGeneration loads p as a new generation and switches to it.
func (c *Conn) switchGeneration(ctx context.Context, p *Plan) error {
	old, err := c.readLayout(ctx)
	if err != nil {
		return err
	}
	if len(c.leftovers) > 0 {
		if err := c.deleteLeftovers(ctx); err != nil {
			return err
		}
	}

	gen := 1 - c.gen
	if old == nil {
		gen = 0
	}

	p, err = c.carryOverCounters(ctx, old, p)
	if err != nil {
		return err
	}

	// A dynamic set keeps its name across generations, so its definition can change only with the whole table.
	unversioned, fits := findUnversioned(old, p)
	if !fits {
		return c.replaceTable(ctx, p, unversioned)
	}

	// Load the new generation beside the old one. No packet reaches it yet.
	t := c.newBatch(gen)
	t.unversioned = unversioned
	if err := c.loadGeneration(ctx, t, old, p); err != nil {
		return err
	}
	if err := c.flushBatch(ctx, t, true); err != nil {
		return err
	}

	// The switch: one transaction points the base chains at the new generation.
	t.switchBaseChains(old, p)
	if len(t.buf)+batchEndBytes > c.maxSend {
		return &Error{
			Op:  "loading " + c.cfg.Table,
			At:  "the base chains alone do not fit one send",
			Err: syscall.EMSGSIZE,
		}
	}

	if err := c.sendBatch(t, "switching "+c.cfg.Table); err != nil {
		return err
	}

	c.recordLeftovers(old, p) // by their names in the old generation
	c.gen = gen
	c.unversioned = unversioned

	if len(c.leftovers) == 0 || !waitForPacketsInFlight() {
		return nil // the next change deletes any leftovers
	}

	if err := c.deleteLeftovers(ctx); err != nil {
		c.layoutKnown = false // the switch succeeded; the next change tries again
	}

	return nil
}

// findUnversioned returns the names of the base chains and dynamic sets of p, which all generations share. fits is
// false if old defines one of these sets differently.
func findUnversioned(old, p *Plan) (unversioned map[string]bool, fits bool) {
	unversioned = map[string]bool{}
	for i := range p.Chains {
		if p.Chains[i].isBase() {
			unversioned[p.Chains[i].Name] = true
		}
	}

	fits = true
	for i := range p.Sets {
		s := &p.Sets[i]
		if !s.Dynamic {
			continue
		}

		unversioned[s.Name] = true
		if o := old.Set(s.Name); o != nil && !o.sameDefinition(s) {
			fits = false
		}
	}

	return unversioned, fits
}

// switchBaseChains adds the messages that replace the base chains of old, which may be nil, with the base chains of p.
func (t *batch) switchBaseChains(old, p *Plan) {
	for i := range old.chainsOrNil() {
		o := &old.Chains[i]
		if !o.isBase() {
			continue
		}

		t.delRule(o.Name, 0)
		if n := p.Chain(o.Name); n == nil || !n.sameDefinition(o) {
			t.delChain(o.Name)
		}
	}

	for i := range p.Chains {
		n := &p.Chains[i]
		if !n.isBase() {
			continue
		}

		if o := old.Chain(n.Name); o == nil || !n.sameDefinition(o) {
			t.addChain(n)
		}
		for j := range n.Rules {
			t.addRule(n.Name, &n.Rules[j], 0)
		}
	}
}

// recordLeftovers lists the chains and sets of old that are unused after the switch to p.
func (c *Conn) recordLeftovers(old, p *Plan) {
	c.leftovers = nil
	c.leftoverIsSet = map[string]bool{}
	if old == nil {
		return
	}

	names := c.newBatch(c.gen)
	for i := range old.Chains {
		if o := &old.Chains[i]; !o.isBase() {
			c.leftovers = append(c.leftovers, names.kernelName(o.Name))
		}
	}

	for i := range old.Sets {
		if o := &old.Sets[i]; !o.Dynamic || p.Set(o.Name) == nil {
			name := names.kernelName(o.Name)
			c.leftovers = append(c.leftovers, name)
			c.leftoverIsSet[name] = true
		}
	}
}

// replaceTable replaces the whole table by p. This is needed when the definition of a dynamic set changes, because its
// name has no generation suffix. The elements that packets wrote are lost. If p fits one send, this is atomic;
// otherwise the table has no rules while it is loaded.
func (c *Conn) replaceTable(ctx context.Context, p *Plan, unversioned map[string]bool) error {
	c.layoutKnown = false
	t := c.newBatch(0)
	t.unversioned = unversioned
	t.delTable()
	t.addDelta(Diff(nil, p), nil)

	if len(t.buf)+batchEndBytes > c.maxSend {
		t = c.newBatch(0)
		t.delTable()
		if err := c.sendBatch(t, "deleting "+c.cfg.Table); err != nil {
			return err
		}
		return c.switchGeneration(ctx, p)
	}

	return c.sendBatch(t, "replacing "+c.cfg.Table)
}

// carryOverCounters returns a copy of p whose elements start with the counter values of the current generation.
func (c *Conn) carryOverCounters(ctx context.Context, old, p *Plan) (*Plan, error) {
	counting := *p
	counting.Sets = slices.Clone(p.Sets)
	for i := range counting.Sets {
		s := &counting.Sets[i]
		if o := old.Set(s.Name); !s.Counter || s.Dynamic || o == nil || !slices.Equal(o.Key, s.Key) {
			continue
		}

		counted, err := c.readElements(ctx, s)
		if err != nil {
			return nil, err
		}

		s.Elements = slices.Clone(s.Elements)
		for j := range s.Elements {
			e := &s.Elements[j]
			if k, there := slices.BinarySearchFunc(counted, *e, compareElements); there {
				e.Packets, e.Bytes = counted[k].Packets, counted[k].Bytes
			}
		}
	}

	return &counting, nil
}

// waitForPacketsInFlight waits until all packets that entered a hook before the call have left it. They still run the
// old rules, and must not find the old sets and chains empty. It returns false if the system does not allow the wait (a
// seccomp filter, or a kernel with nohz_full).
func waitForPacketsInFlight() bool {
	const global = 1 // MEMBARRIER_CMD_GLOBAL: it is synchronize_rcu, and packets run hooks under rcu_read_lock
	_, _, errno := unix.Syscall(unix.SYS_MEMBARRIER, global, 0, 0)
	return errno == 0
}

func (p *Plan) chainsOrNil() []Chain {
	if p == nil {
		return nil
	}
	return p.Chains
}

// loadGeneration sends all of p except its base chains, in as many transactions as needed.
func (c *Conn) loadGeneration(ctx context.Context, t *batch, old *Plan, p *Plan) error {
	if old == nil {
		t.addTable()
	}

	for i := range p.Sets {
		s := &p.Sets[i]
		if s.Dynamic && old.Set(s.Name) != nil {
			continue
		}
		t.addSet(s)
		if err := c.flushBatch(ctx, t, false); err != nil {
			return err
		}
	}

	for i := range p.Chains {
		if p.Chains[i].isBase() {
			continue
		}
		t.addChain(&p.Chains[i])
		if err := c.flushBatch(ctx, t, false); err != nil {
			return err
		}
	}

	for i := range p.Chains {
		if p.Chains[i].isBase() {
			continue
		}
		for j := range p.Chains[i].Rules {
			t.addRule(t.kernelName(p.Chains[i].Name), &p.Chains[i].Rules[j], 0)
			if err := c.flushBatch(ctx, t, false); err != nil {
				return err
			}
		}
	}

	// Elements come after rules: the kernel walks a whole map for each chain that starts to use it.
	for i := range p.Sets {
		if p.Sets[i].Dynamic {
			continue
		}
		for es := p.Sets[i].Elements; len(es) > 0; {
			es = t.addElementMessage(msgNewElem, &p.Sets[i], es)
			if err := c.flushBatch(ctx, t, false); err != nil {
				return err
			}
		}
	}

	return nil
}
