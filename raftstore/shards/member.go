package shards

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Member describes a process that owns shards.
type Member struct {
	// Name is required, and has no '/'. A second process with the same name waits until the first has gone.
	Name string
	// Addr tells the others where to send requests: see [Owner]. Forwarding needs "host:port", where it uses TLS if
	// the client did, or that with "http://" or "https://" in front. Default: none.
	Addr string
	// TTL is how long the others wait for a member that has crashed, and how long a member that cannot reach the
	// store's leader goes on. Default 5 s; at most 24 h, and raised as for [raftstore.Store.Grant].
	TTL time.Duration
	// StopTimeout is how long a function may take to return once its context has ended. After that the shard moves
	// nevertheless. Default 10 s; at most 24 h.
	StopTimeout time.Duration
	// KeepFor is how long the shards wait, without an owner, for a member of this name after a graceful stop, so that a
	// restart moves nothing. It counts from the start of the stop. Default: they are handed over at once, as they are
	// if the store rejects a [raftstore.TTL]; at most 24 h.
	KeepFor time.Duration
	// MaxShards is the most shards that the member takes. Shards for which no member has room stay without an owner.
	// It has no effect while a member of v0.8.0 is in the group. Default: no limit.
	MaxShards int
}

func (m Member) row(isLeaving bool) []byte {
	return encode(memberRow{
		Name: m.Name, Addr: m.Addr, IsLeaving: isLeaving, Rules: currentRules, MaxShards: m.MaxShards,
	})
}

func (m Member) validate() error {
	errs := validation.FieldErrors{Object: "shards.Member"}
	checkName(&errs, m.Name)
	if len(m.Addr) > maxAddrBytes || !utf8.ValidString(m.Addr) {
		errs.Addf("Addr", "must be at most %d bytes of UTF-8", maxAddrBytes)
	}
	if m.MaxShards < 0 {
		errs.Addf("MaxShards", "is %d; must not be negative", m.MaxShards)
	}

	checkDuration(&errs, "TTL", m.TTL)
	checkDuration(&errs, "StopTimeout", m.StopTimeout)
	checkDuration(&errs, "KeepFor", m.KeepFor)
	return errs.Err()
}

// Run makes the caller a member until ctx ends. It then hands the shards over, and returns nil. A group has one Run at
// a time.
//
// f runs in a goroutine of its own for each shard that the member gets, with a context that ends when the shard is to
// move or may be lost. If f fails or panics, it runs again in the same tenure, after a pause that grows from 0.1 to
// 30 s. If f is nil or returns nil, the member keeps the shard.
//
// Once its context has ended, f may save the shard's state. That has failed if f outlasts Member.StopTimeout, or
// returns an error; only an f that has not called [Held.Serve] may return context.Canceled. [Stats] counts these
// failures, and Run returns ErrNotSaved for those that happen while the member stops.
//
// Run outlasts outages of the store. Errors: ErrNotSaved, joined *clusterparts.FieldErrors, that of [Group.Err], and
// the permanent errors of [raftstore.Store.Register], such as raftstore.ErrDenied.
func (g *Group) Run(ctx context.Context, m Member, f func(ctx context.Context, held *Held) error) error {
	if err := m.validate(); err != nil {
		return err
	}
	if f == nil {
		f = func(context.Context, *Held) error { return nil }
	}
	m.TTL = cmp.Or(m.TTL, 5*time.Second)
	m.StopTimeout = cmp.Or(m.StopTimeout, 10*time.Second)

	if g.isRunning.Swap(true) {
		return &clusterparts.FieldError{Object: "shards.Member", Path: "Name", Reason: "the group has a Run already"}
	}
	defer g.isRunning.Store(false)

	running, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(g.life, stop)()

	this := &membership{Group: g, member: m, f: f, running: running}
	serve := func(ctx context.Context, held *raftstore.Held) error { return this.register(held).serve(ctx) }

	err := g.recordSettings(running)
	if err == nil {
		err = g.store.Register(running, g.prefix+membersPrefix+m.Name, m.row(false), serve, raftstore.HoldTTL(m.TTL))
	}

	g.awaitFunctions()
	switch {
	case ctx.Err() != nil:
		err = nil
	case g.Err() != nil:
		err = g.Err()
	default:
		err = fmt.Errorf("shards: member %s of group %s: %w", m.Name, g.name, err)
	}

	if unsaved := this.describeUnsaved(); unsaved != nil {
		return errors.Join(unsaved, err)
	}
	return err
}

// ErrNotSaved means that a shard's function has failed, or has not returned in time, while its member stopped.
var ErrNotSaved = errors.New("shards are not saved")

// membership is one call of Run.
type membership struct {
	*Group
	member  Member
	f       func(context.Context, *Held) error
	running context.Context

	unsavedMu    sync.Mutex
	unsaved      int
	firstUnsaved error
}

func (m *membership) noteUnsaved(shard int, err error) {
	m.unsavedMu.Lock()
	defer m.unsavedMu.Unlock()

	m.unsaved++
	if m.firstUnsaved == nil {
		m.firstUnsaved = fmt.Errorf("shard %d: %w", shard, err)
	}
}

// describeUnsaved returns nil if all saves of the stop have succeeded.
func (m *membership) describeUnsaved() error {
	m.unsavedMu.Lock()
	defer m.unsavedMu.Unlock()

	if m.unsaved == 0 {
		return nil
	}
	return fmt.Errorf("shards: stopping member %s of group %s: %d %w, such as %w",
		m.member.Name, m.name, m.unsaved, ErrNotSaved, m.firstUnsaved)
}

// awaitFunctions waits for the functions that have outlasted a lost lease.
func (g *Group) awaitFunctions() {
	for shard := range g.local {
		if held := g.local[shard].Load(); held != nil {
			<-held.finished
		}
	}
}

// recordSettings comes before the registration, so that a member with other settings disturbs nobody.
func (g *Group) recordSettings(ctx context.Context) error {
	key := g.prefix + settingsKey
	record := raftstore.Txn{
		If:   []raftstore.Cond{raftstore.Absent(key)},
		Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: key, Value: encode(settingsRow{formatVersion, g.shards})}},
		Else: []raftstore.Op{{Kind: raftstore.GetKey, Key: key}},
	}

	pauses := retry.Backoff{First: firstPause, Max: time.Second}
	for {
		result, err := g.store.Txn(ctx, record)
		switch {
		case err == nil && result.Succeeded:
			return nil
		case err == nil:
			return checkSettings(result.Results[0].KVs[0].Value, g.shards)
		case isPermanent(err) || ctx.Err() != nil:
			return err
		}

		g.log.Warn("cannot record the group's settings; retrying", "error", err)
		pauses.Wait(ctx)
	}
}

func isPermanent(err error) bool {
	return errors.Is(err, raftstore.ErrDenied) || errors.Is(err, raftstore.ErrCluster) ||
		errors.Is(err, raftstore.ErrTooLarge) || errors.As(err, new(*clusterparts.FieldError))
}
