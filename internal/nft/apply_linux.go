package nft

import (
	"context"
	"errors"
	"slices"
	"syscall"
)

// Apply applies d atomically as seen by packets: after an error nothing has changed for them. New regular chains and
// their rules go first, in a transaction that no packet can notice; the rest is one transaction. If d is a Rebuild or
// does not fit one send, Apply calls fullPlan for the table as it should be after d, loads that as a new generation,
// and switches to it in one transaction. AddFirst sets and Steps clean up after the change; if only that fails, d is in
// force despite the error.
//
// An error other than a lack of permission usually means that the table is not the one d was computed for: call Sync.
func (c *Conn) Apply(ctx context.Context, d *Delta, fullPlan func() *Plan) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := ctx.Err(); err != nil {
		return err
	}

	if d.Empty() {
		return nil
	}

	err := c.applyInStages(ctx, d, fullPlan)
	if err != nil {
		c.layoutKnown = false
	}

	return err
}

func (c *Conn) applyInStages(ctx context.Context, d *Delta, fullPlan func() *Plan) error {
	if d.Wake {
		rest := *d
		rest.Wake = false
		if !rest.Empty() {
			if err := c.applyInStages(ctx, &rest, fullPlan); err != nil {
				return err
			}
		}
		return c.wakeTable()
	}

	if err := c.ensureLayout(ctx); err != nil {
		return err
	}

	if len(c.leftovers) > 0 {
		if err := c.deleteLeftovers(ctx); err != nil {
			return err
		}
	}
	if d.Rebuild {
		return c.switchGeneration(ctx, fullPlan())
	}

	if d.Steps != nil {
		return c.applySteps(context.WithoutCancel(ctx), d, fullPlan)
	}

	if early, rest := d.splitAddFirst(); early != nil {
		gen := c.gen
		err := c.applyTransaction(ctx, early, fullPlan)
		if err == nil && c.gen != gen { // it was too large, so the full plan has been loaded
			return nil
		}
		if err != nil { // old elements may overlap the new ones: try both in one transaction
			return c.applyChainsFirst(ctx, d, fullPlan)
		}
		d = rest
	}

	gen := c.gen
	d, last := d.splitDeleteLast()
	if err := c.applyChainsFirst(ctx, d, fullPlan); err != nil || last == nil || c.gen != gen {
		return err
	}

	// The change is in force, so it is too late to cancel.
	return c.applyTransaction(context.WithoutCancel(ctx), last, fullPlan)
}

// applySteps applies d.Steps. It stops early if one of them had to load the full plan.
func (c *Conn) applySteps(ctx context.Context, d *Delta, fullPlan func() *Plan) error {
	gen := c.gen
	for _, step := range d.Steps {
		if len(step) == 0 {
			continue
		}
		err := c.applyInStages(ctx, &Delta{Table: d.Table, Elements: step, EpochMap: d.EpochMap}, fullPlan)
		if err != nil || c.gen != gen {
			return err
		}
	}

	return nil
}

// applyChainsFirst applies d in one transaction, after one for its new regular chains.
func (c *Conn) applyChainsFirst(ctx context.Context, d *Delta, fullPlan func() *Plan) error {
	first, rest := d.splitNewChains()
	if first == nil {
		return c.applyTransaction(ctx, d, fullPlan)
	}

	if err := c.applyTransaction(ctx, first, fullPlan); err != nil {
		return err
	}

	err := c.applyTransaction(ctx, rest, fullPlan)
	if err != nil {
		c.removeStaged(first) // no packet has seen it
	}

	return err
}

// removeStaged deletes the objects that splitNewChains sent first. If that fails too, the caller's Sync removes them.
func (c *Conn) removeStaged(first *Delta) {
	t := c.newBatch(c.gen)
	for i := range first.AddChains {
		t.delRule(t.kernelName(first.AddChains[i].Name), 0)
	}

	for i := range first.AddChains {
		t.delChain(t.kernelName(first.AddChains[i].Name))
	}

	for i := range first.AddSets {
		t.delSet(t.kernelName(first.AddSets[i].Name))
	}

	_ = c.sendBatch(t, "undoing a partial change")
}

func (c *Conn) applyTransaction(ctx context.Context, d *Delta, fullPlan func() *Plan) error {
	// Base chains and dynamic sets survive a switch of generations, so their names carry no generation.
	for i := range d.AddChains {
		if d.AddChains[i].isBase() {
			c.unversioned[d.AddChains[i].Name] = true
		}
	}

	for i := range d.AddSets {
		if d.AddSets[i].Dynamic {
			c.unversioned[d.AddSets[i].Name] = true
		}
	}

	t := c.newBatch(c.gen)
	t.buf = c.sendBuf[:0]
	if err := c.encodeDelta(ctx, t, d); err != nil {
		return err
	}

	if d.EpochMap != nil {
		t.flushSet(d.EpochMap)
		c.epoch++
		t.addElementMessages(msgNewElem, d.EpochMap, epochElements(c.epoch))
	}

	// A change that does not fit into one send can be made atomic only as a new generation.
	if len(t.buf)+batchEndBytes > c.maxSend {
		return c.switchGeneration(ctx, fullPlan())
	}
	if cap(t.buf) <= 64<<10 {
		c.sendBuf = t.buf
	}

	err := c.sendBatch(t, "applying to "+c.cfg.Table)
	if errors.Is(err, syscall.ENFILE) { // a set is full
		return c.growSets(ctx, fullPlan())
	}
	if err != nil {
		return err
	}

	for _, s := range append(slices.Clone(d.DelSets), d.DelChains...) {
		delete(c.unversioned, s)
	}

	return nil
}

// encodeDelta adds the messages of d to t. The kernel identifies a rule by its handle, so encodeDelta reads the rules
// of each chain in which d refers to an existing rule.
func (c *Conn) encodeDelta(ctx context.Context, t *batch, d *Delta) error {
	handles := map[string]map[string]uint64{} // by chain and rule ID
	var handleErr error

	t.addDelta(d, func(chain, id string) uint64 {
		if handles[chain] == nil && handleErr == nil {
			rules, err := c.readRules(ctx, t.kernelName(chain))
			handleErr = err
			handles[chain] = map[string]uint64{}
			for i := range rules {
				handles[chain][rules[i].ID] = rules[i].Handle
			}
		}

		h := handles[chain][id]
		if h == 0 && handleErr == nil {
			handleErr = &Error{
				Op:  "applying to " + c.cfg.Table,
				At:  "no rule " + id + " in chain " + chain,
				Err: syscall.ENOENT,
			}
		}

		return h
	})

	return handleErr
}

// Sync reads the table and makes it equal to want. It returns what had to be changed.
func (c *Conn) Sync(ctx context.Context, want *Plan) (*Delta, error) {
	return c.syncToPlan(ctx, want, false)
}

// syncToPlan is Sync. With byGeneration, any difference loads a new generation.
func (c *Conn) syncToPlan(ctx context.Context, want *Plan, byGeneration bool) (*Delta, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	have, err := c.readTable(ctx)
	if err != nil {
		return nil, err
	}

	d := Diff(have, want)
	if d.Empty() {
		return d, c.deleteLeftovers(ctx)
	}

	change := *d
	change.Rebuild = d.Rebuild || byGeneration || d.escapesEpoch()
	if err := c.applyInStages(ctx, &change, func() *Plan { return want }); err != nil {
		c.layoutKnown = false
		return nil, err
	}

	return d, nil
}
