package contender

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"
)

// The settings of a sharded service.
const (
	ShardMembers  = 5
	ShardTTL      = 5 * time.Second // of a member's lease
	CrashedMember = 1               // the member that [MeasureHandovers] crashes
)

// Sharded is a service whose members, numbered from 0, call an [OwnFunc] for each shard that they own.
type Sharded interface {
	// Prepare says who the members will be after the next change. The time that it takes does not count.
	Prepare(ctx context.Context, members []int) error
	Join(ctx context.Context, member int) error
	// Stop ends a member gracefully.
	Stop(ctx context.Context, member int) error
	// Renew renews a member's lease.
	Renew(ctx context.Context, member int) error
	// Crash ends a member, and leaves its lease to expire.
	Crash(ctx context.Context, member int) error
}

// OwnFunc is the work of a shard's owner. It returns when ctx ends.
type OwnFunc func(ctx context.Context, member, shard int)

// Handovers has the longest time that a moved shard had no owner, for each change of the members.
type Handovers struct {
	StopMS  float64 `json:"stop_ms"`
	JoinMS  float64 `json:"join_ms"`
	CrashMS float64 `json:"crash_ms"`

	ElectionMS float64 `json:"election_ms"` // the part of CrashMS in which the store had no leader
	CPUMS      float64 `json:"cpu_ms"`      // of the process, for the stop and the join
}

// MeasureHandovers starts all members. One then stops and joins again, and another crashes. It fails if a shard has two
// owners at a time, or moves without need.
func MeasureHandovers(ctx context.Context, s Sharded, ledger *ShardLedger) (Handovers, error) {
	const last = ShardMembers - 1
	var all []int
	for member := range ShardMembers {
		all = append(all, member)
	}

	_, err := ledger.measureChange(ctx, s, all, func() (err error) {
		for _, member := range all {
			err = errors.Join(err, s.Join(ctx, member))
		}
		return err
	})
	if err != nil {
		return Handovers{}, fmt.Errorf("starting the members: %w", err)
	}

	stop, err := ledger.measureChange(ctx, s, all[:last], func() error { return s.Stop(ctx, last) })
	if err != nil {
		return Handovers{}, fmt.Errorf("stopping a member: %w", err)
	}

	join, err := ledger.measureChange(ctx, s, all, func() error { return s.Join(ctx, last) })
	if err != nil {
		return Handovers{}, fmt.Errorf("adding a member: %w", err)
	}

	survivors := slices.Delete(slices.Clone(all), CrashedMember, CrashedMember+1)
	crash, err := ledger.measureChange(ctx, s, survivors, func() error {
		// The worst time for a crash is just after a renewal. Any other would make the figure a matter of chance.
		if err := s.Renew(ctx, CrashedMember); err != nil {
			return err
		}
		ledger.recordCrash(CrashedMember)
		return s.Crash(ctx, CrashedMember)
	})
	if err != nil {
		return Handovers{}, fmt.Errorf("crashing a member: %w", err)
	}

	share := (len(ledger.shards) + ShardMembers - 1) / ShardMembers
	if moved := max(stop.moved, join.moved, crash.moved); moved > share {
		return Handovers{}, fmt.Errorf("a change has moved %d shards, but a member has at most %d", moved, share)
	}
	if crash.longestGap < ShardTTL/2 {
		return Handovers{}, fmt.Errorf("a crash has taken only %v, so the lease has not expired", crash.longestGap)
	}

	return Handovers{
		StopMS: toMillis(stop.longestGap), JoinMS: toMillis(join.longestGap), CrashMS: toMillis(crash.longestGap),
		CPUMS: toMillis(stop.cpu + join.cpu),
	}, nil
}

// ShardLedger records who owns each shard, by the calls of its Own.
type ShardLedger struct {
	mu      sync.Mutex
	shards  []shardState
	counts  [ShardMembers]int // of the shards that each owns
	change  memberChange      // the current one
	overlap error
}

type shardState struct {
	isOwned bool
	owner   int
	freedAt time.Time // zero before the first owner
}

// memberChange is what one change of the members has cost.
type memberChange struct {
	moved      int
	longestGap time.Duration
	cpu        time.Duration
}

// NewShardLedger returns a ledger in which no shard has an owner.
func NewShardLedger(shards int) *ShardLedger { return &ShardLedger{shards: make([]shardState, shards)} }

// Own is an [OwnFunc].
func (l *ShardLedger) Own(ctx context.Context, member, shard int) {
	l.recordOwner(member, shard)
	<-ctx.Done()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.free(member, shard)
}

func (l *ShardLedger) recordOwner(member, shard int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	state := &l.shards[shard]
	if state.isOwned {
		l.overlap = fmt.Errorf("members %d and %d both own shard %d", state.owner, member, shard)
		return
	}

	if !state.freedAt.IsZero() {
		l.change.moved++
		l.change.longestGap = max(l.change.longestGap, time.Since(state.freedAt))
	}
	state.isOwned, state.owner = true, member
	l.counts[member]++
}

// free does nothing unless the member owns the shard, since a crashed member's function returns late. l.mu is held.
func (l *ShardLedger) free(member, shard int) {
	if state := &l.shards[shard]; state.isOwned && state.owner == member {
		state.isOwned, state.freedAt = false, time.Now()
		l.counts[member]--
	}
}

func (l *ShardLedger) recordCrash(member int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for shard := range l.shards {
		l.free(member, shard)
	}
}

// measureChange calls change, and waits until the members own all shards in equal shares.
func (l *ShardLedger) measureChange(
	ctx context.Context, s Sharded, members []int, change func() error,
) (memberChange, error) {
	if err := s.Prepare(ctx, members); err != nil {
		return memberChange{}, fmt.Errorf("preparing: %w", err)
	}
	runtime.GC()            // or the change would pay for the garbage of the previous one in some runs
	time.Sleep(time.Second) // for the work that a store does in the background

	before, err := processCPU()
	if err != nil {
		return memberChange{}, err
	}
	if err := change(); err != nil {
		return memberChange{}, err
	}

	measured, err := l.awaitBalance(ctx, members)
	if err != nil {
		return memberChange{}, err
	}

	after, err := processCPU()
	measured.cpu = after - before
	return measured, err
}

// awaitBalance returns the current change once it is complete, and begins the next.
func (l *ShardLedger) awaitBalance(ctx context.Context, members []int) (memberChange, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for l.overlap == nil && !l.isBalanced(members) {
		if err := ctx.Err(); err != nil {
			return memberChange{}, fmt.Errorf("waiting for equal shares of all shards: %w", err)
		}

		l.mu.Unlock()
		time.Sleep(5 * time.Millisecond)
		l.mu.Lock()
	}

	complete := l.change
	l.change = memberChange{}
	return complete, l.overlap
}

func (l *ShardLedger) isBalanced(members []int) bool {
	least, owned := len(l.shards)/len(members), 0
	for _, member := range members {
		if count := l.counts[member]; count != least && count != least+1 {
			return false
		}
		owned += l.counts[member]
	}
	return owned == len(l.shards)
}
