package nft

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// requestDump requests a dump, and passes the attributes of each message to f.
func (c *Conn) requestDump(typ uint16, body []byte, f func([]byte) error) (interrupted bool, err error) {
	return c.requestFamilyDump(unix.NFPROTO_INET, typ, body, f)
}

// requestFamilyDump is requestDump for tables of any family.
func (c *Conn) requestFamilyDump(
	family byte, typ uint16, body []byte, f func([]byte) error,
) (interrupted bool, err error) {
	t := &batch{}
	t.addRawMessage(typ, unix.NLM_F_REQUEST|unix.NLM_F_DUMP, family, 0, func(b []byte) []byte {
		return append(b, body...)
	})

	if err := c.writeSocket(t.buf); err != nil {
		return false, wrapErrno("reading", err)
	}

	var failure error
	err = c.receiveMessages(func(mt, fl uint16, _ uint32, body []byte) bool {
		if fl&unix.NLM_F_DUMP_INTR != 0 {
			interrupted = true
		}

		switch {
		case mt == unix.NLMSG_DONE:
			if len(body) >= 4 && int32(binary.NativeEndian.Uint32(body)) < 0 {
				failure = &Error{Op: "reading", Err: syscall.Errno(-int32(binary.NativeEndian.Uint32(body)))}
			}
			return false
		case mt == unix.NLMSG_ERROR:
			if len(body) >= 4 {
				if errno := syscall.Errno(-int32(binary.NativeEndian.Uint32(body))); errno != 0 {
					failure = &Error{Op: "reading", Err: errno}
				}
			}
			return false
		case len(body) >= 4 && failure == nil:
			failure = f(body[4:])
		}

		return true
	})

	if err == nil {
		err = failure
	}
	if errors.Is(err, syscall.EINTR) {
		return true, nil
	}

	return interrupted, err
}

// dumpUntilStable repeats a dump until it is consistent. The kernel flags a dump as interrupted when any table of the
// namespace changes, so two equal dumps in a row are accepted too. With twice, only that is accepted. Elements need it:
// while a hash table is resized, as after a large load, a dump repeats some and omits others without any flag.
func dumpUntilStable[T any](
	ctx context.Context, twice bool, same func(a, b T) bool, dump func() (T, bool, error),
) (T, error) {
	var before T
	for i := range 100 {
		if err := ctx.Err(); err != nil {
			return before, err
		}

		v, interrupted, err := dump()
		if err != nil {
			return v, err
		}
		if !interrupted && !twice || i > 0 && same(before, v) {
			return v, nil
		}

		before = v
	}

	return before, ErrInterrupted
}

// readLayout reads the table without elements, or returns nil if it does not exist. The caller holds c.mu.
func (c *Conn) readLayout(ctx context.Context) (*Plan, error) {
	c.gen, c.unversioned, c.leftovers, c.leftoverIsSet = 0, map[string]bool{}, nil, map[string]bool{}
	exists, dormant, err := c.queryTable()
	c.layoutKnown = err == nil
	if !exists {
		return nil, err
	}

	p, err := c.readObjects(ctx)
	if err != nil {
		c.layoutKnown = false
		return nil, err
	}

	p.Dormant = dormant
	return p, nil
}

// readObjects reads the chains, rules and sets of the live generation, without the elements of the sets. It records
// the objects of the other generation as leftovers.
func (c *Conn) readObjects(ctx context.Context) (*Plan, error) {
	chains, err := c.readChains(ctx)
	if err != nil {
		return nil, err
	}

	sets, err := c.readSets(ctx)
	if err != nil {
		return nil, err
	}

	rules, err := c.readRules(ctx, "")
	if err != nil {
		return nil, err
	}

	base := map[string]bool{}
	for i := range chains {
		if chains[i].isBase() {
			base[chains[i].Name] = true
		}
	}

	// The rules of the base chains name the live generation.
	genKnown := false
	for i := range rules {
		if r := &rules[i]; base[r.chain] && r.gen >= 0 {
			c.gen = uint8(r.gen)
			genKnown = true
		}
	}
	if !genKnown {
		c.gen = inferGeneration(chains, sets, base)
	}

	p := &Plan{Table: c.cfg.Table}
	for i := range sets {
		if s := &sets[i]; s.Dynamic {
			c.unversioned[s.Name] = true
		} else if name, gen := splitGeneration(s.Name); gen == c.gen {
			s.Name = name
		} else {
			c.leftovers = append(c.leftovers, s.Name)
			c.leftoverIsSet[s.Name] = true
			continue
		}
		p.Sets = append(p.Sets, sets[i])
	}

	for i := range chains {
		ch := chains[i]
		kernel := ch.Name
		if base[kernel] {
			c.unversioned[kernel] = true
		} else if name, gen := splitGeneration(kernel); gen == c.gen {
			ch.Name = name
		} else {
			c.leftovers = append(c.leftovers, kernel)
			continue
		}

		for j := range rules {
			if rules[j].chain == kernel {
				ch.Rules = append(ch.Rules, rules[j].Rule)
			}
		}

		p.Chains = append(p.Chains, ch)
	}

	return p, nil
}

// readChains reads the definitions of the table's chains, with their names in the kernel.
func (c *Conn) readChains(ctx context.Context) ([]Chain, error) {
	return c.listChains(ctx, func(table, _ string) bool { return table == c.cfg.Table })
}

// OtherTableHasChain reports whether another table of the family inet has a chain of this name, in any generation.
func (c *Conn) OtherTableHasChain(ctx context.Context, name string) (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	found, err := c.listChains(ctx, func(table, chain string) bool {
		chain, _ = splitGeneration(chain)
		return table != c.cfg.Table && chain == name
	})
	return len(found) > 0, err
}

func (c *Conn) listChains(ctx context.Context, isWanted func(table, chain string) bool) ([]Chain, error) {
	same := func(a, b []Chain) bool {
		return slices.EqualFunc(a, b, func(x, y Chain) bool { return x.sameDefinition(&y) })
	}

	return dumpUntilStable(ctx, false, same, func() (out []Chain, interrupted bool, err error) {
		interrupted, err = c.requestDump(msgGetChain, nil, func(b []byte) error {
			table, ch, err := decodeChain(b)
			if err == nil && isWanted(table, ch.Name) {
				out = append(out, ch)
			}
			return err
		})
		return out, interrupted, err
	})
}

// readSets reads the definitions of the table's sets, with their names in the kernel.
func (c *Conn) readSets(ctx context.Context) ([]Set, error) {
	same := func(a, b []Set) bool {
		return slices.EqualFunc(a, b, func(x, y Set) bool { return x.sameDefinition(&y) })
	}

	return dumpUntilStable(ctx, false, same, func() (out []Set, interrupted bool, err error) {
		body := appendString(nil, unix.NFTA_SET_TABLE, c.cfg.Table)
		interrupted, err = c.requestDump(msgGetSet, body, func(b []byte) error {
			table, s, err := decodeSet(b)
			if err == nil && table == c.cfg.Table {
				out = append(out, s)
			}
			return err
		})
		return out, interrupted, err
	})
}

// inferGeneration derives the generation from the names of sets and chains, for a table whose base chains have no rule
// that records it. If both generations exist, no packet reaches either, and either will do.
func inferGeneration(chains []Chain, sets []Set, base map[string]bool) uint8 {
	of := [2]bool{}
	for i := range chains {
		if name := chains[i].Name; !base[name] {
			_, gen := splitGeneration(name)
			of[gen] = true
		}
	}

	for i := range sets {
		if !sets[i].Dynamic {
			_, gen := splitGeneration(sets[i].Name)
			of[gen] = true
		}
	}

	if of[1] && !of[0] {
		return 1
	}

	return 0
}

// readRules reads the rules of one chain, given by its name in the kernel, or of all chains if that is empty.
func (c *Conn) readRules(ctx context.Context, chain string) ([]kernelRule, error) {
	return dumpUntilStable(ctx, false, func(a, b []kernelRule) bool {
		return slices.EqualFunc(a, b, func(x, y kernelRule) bool { return x.Handle == y.Handle && x.chain == y.chain })
	}, func() (out []kernelRule, interrupted bool, err error) {
		body := appendString(nil, unix.NFTA_RULE_TABLE, c.cfg.Table)
		if chain != "" {
			body = appendString(body, unix.NFTA_RULE_CHAIN, chain)
		}

		interrupted, err = c.requestDump(msgGetRule, body, func(b []byte) error {
			r, err := decodeRule(b)
			if err == nil && r.table == c.cfg.Table {
				out = append(out, r)
			}
			return err
		})

		return out, interrupted, err
	})
}

func splitGeneration(kernel string) (name string, gen uint8) {
	if name, ok := strings.CutSuffix(kernel, ".1"); ok {
		return name, 1
	}
	return kernel, 0
}

// Read returns the kernel's table, ready for Diff, or nil if it does not exist. Rules have their ID, handle and
// counter, but no expressions; the ID of a foreign rule is '#' and its handle. Elements have their counters. Dynamic
// sets are returned without elements.
func (c *Conn) Read(ctx context.Context) (*Plan, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.readTable(ctx)
}

func (c *Conn) readTable(ctx context.Context) (*Plan, error) {
	p, err := c.readLayout(ctx)
	if err != nil || p == nil {
		return nil, err
	}

	for i := range p.Sets {
		s := &p.Sets[i]
		if s.Dynamic {
			continue
		}
		s.Elements, err = c.readElements(ctx, s)
		if err != nil {
			return nil, err
		}
	}

	return p, nil
}

// ReadLayout is Read without elements: chains, rules with their counters, sets.
func (c *Conn) ReadLayout(ctx context.Context) (*Plan, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.readLayout(ctx)
}

// ConcurrentReader returns a Conn on a second socket, whose Read, ReadLayout and ReadElements neither wait for changes
// nor delay them. An object that is being changed may be returned in its old or new state, or not at all, and a read
// may fail during a switch of generations.
func (c *Conn) ConcurrentReader() *Conn { return c.reader }

// ReadElements returns the elements of one set, sorted and with their counters. For a dynamic set the result is a
// single dump, which is not a consistent snapshot while packets arrive.
func (c *Conn) ReadElements(ctx context.Context, s *Set) ([]Element, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.layoutKnown = c.layoutKnown && c.reader != nil // a ConcurrentReader does not learn of a switch of generations
	if err := c.ensureLayout(ctx); err != nil {
		return nil, err
	}
	return c.readElements(ctx, s)
}

func (c *Conn) ensureLayout(ctx context.Context) error {
	if c.layoutKnown {
		return nil
	}
	_, err := c.readLayout(ctx)
	return err
}

func (c *Conn) readElements(ctx context.Context, s *Set) ([]Element, error) {
	request := appendString(nil, unix.NFTA_SET_ELEM_LIST_TABLE, c.cfg.Table)
	request = appendString(request, unix.NFTA_SET_ELEM_LIST_SET, c.newBatch(c.gen).kernelName(s.Name))
	ps, err := dumpUntilStable(ctx, !s.Dynamic && c.reader != nil, func(a, b []kernelElement) bool {
		return slices.EqualFunc(a, b, func(x, y kernelElement) bool {
			return x.Key == y.Key && x.End == y.End && x.isEnd == y.isEnd && x.sameValue(&y.Element)
		})
	}, func() (out []kernelElement, interrupted bool, err error) {
		interrupted, err = c.requestDump(msgGetElem, request, func(b []byte) error {
			ps, err := decodeElements(b, s)
			out = append(out, ps...)
			return err
		})
		return out, interrupted && c.reader != nil, err
	})

	if err != nil {
		return nil, err
	}
	if c.gen != 0 {
		for i := range ps {
			if v := ps[i].Verdict; v != nil {
				v.Chain, _ = splitGeneration(v.Chain)
			}
		}
	}

	es := mergeIntervalEnds(s, ps)
	if c.reader == nil { // a hash table that is being resized repeats elements
		es = slices.CompactFunc(es, func(a, b Element) bool { return compareElements(a, b) == 0 })
	}

	return es, nil
}

// MaxDriftReads is the maximum number of times that Drifted reads the table.
const MaxDriftReads = 3

// Drifted reports whether another program has probably changed the table, without blocking the owner's own changes.
// want returns the current plan, or nil to accept any table; it is called up to MaxDriftReads+1 times.
//
// A difference counts only if, in every read, it is a difference both from the plan before the read and from the plan
// after it. So the owner's changes are not mistaken for drift, unless the same one is made during each read. Call Sync
// to be sure, and to repair.
func (c *Conn) Drifted(ctx context.Context, want func() (*Plan, error)) (bool, error) {
	var persistent []string
	plan, err := want()
	for i := 0; i < MaxDriftReads && plan != nil; i++ {
		have, failure := c.reader.Read(ctx)
		if have == nil || failure != nil {
			return true, nil
		}

		d := Diff(have, plan)
		if d.Empty() {
			return false, nil
		}

		plan, err = want()
		if plan == nil {
			break
		}

		seen := intersectSorted(d.Lines(), Diff(have, plan).Lines())
		if i > 0 {
			seen = intersectSorted(seen, persistent)
		}

		persistent = seen
		if len(persistent) == 0 {
			return false, nil
		}
	}

	return plan != nil, err
}

// intersectSorted returns the strings that are in both sorted lists. It overwrites a.
func intersectSorted(a, b []string) []string {
	return slices.DeleteFunc(a, func(s string) bool { _, in := slices.BinarySearch(b, s); return !in })
}
