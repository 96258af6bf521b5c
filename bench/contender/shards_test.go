package contender

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// scriptedShards has five shards. Shard i belongs to member i while that is up, and otherwise to member 0.
type scriptedShards struct {
	ledger *ShardLedger
	ends   [ShardMembers]context.CancelFunc // by shard
	expiry time.Duration
	onStop func(context.Context, *scriptedShards)
}

// move leaves a shard without an owner for gap.
func (s *scriptedShards) move(ctx context.Context, shard, to int, gap time.Duration) {
	if end := s.ends[shard]; end != nil {
		end()
	}
	time.Sleep(gap)

	ctx, s.ends[shard] = context.WithCancel(ctx)
	go s.ledger.Own(ctx, to, shard)
	synctest.Wait()
}

func (*scriptedShards) Prepare(context.Context, []int) error { return nil }
func (*scriptedShards) Renew(context.Context, int) error     { return nil }

func (s *scriptedShards) Join(ctx context.Context, member int) error {
	s.move(ctx, member, member, 7*time.Millisecond)
	return nil
}

func (s *scriptedShards) Stop(ctx context.Context, member int) error {
	s.onStop(ctx, s)
	s.move(ctx, member, 0, 30*time.Millisecond)
	return nil
}

func (s *scriptedShards) Crash(ctx context.Context, member int) error {
	time.Sleep(s.expiry) // the function outlives the crash
	s.move(ctx, member, 0, time.Millisecond)
	return nil
}

func TestMeasureHandovers(t *testing.T) {
	nothing := func(context.Context, *scriptedShards) {}
	overlap := func(ctx context.Context, s *scriptedShards) { go s.ledger.Own(ctx, 3, 2) }
	interrupt := func(ctx context.Context, s *scriptedShards) { s.move(ctx, 2, 2, time.Millisecond) }
	abandon := func(_ context.Context, s *scriptedShards) { s.ends[2]() }

	for _, tt := range []struct {
		name    string
		onStop  func(context.Context, *scriptedShards)
		expiry  time.Duration
		wantErr string
	}{
		{"correct", nothing, ShardTTL, ""},
		{"two owners", overlap, ShardTTL, "both own shard 2"},
		{"needless move", interrupt, ShardTTL, "moved 2 shards"},
		{"no owner", abandon, ShardTTL, "waiting for equal shares"},
		{"revoked lease", nothing, 0, "has not expired"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				s := &scriptedShards{ledger: NewShardLedger(ShardMembers), onStop: tt.onStop, expiry: tt.expiry}
				got, err := MeasureHandovers(ctx, s, s.ledger)
				if tt.wantErr != "" {
					if err == nil || !strings.Contains(err.Error(), tt.wantErr) {
						t.Errorf("error %v, want %q", err, tt.wantErr)
					}
					return
				}

				got.CPUMS = 0
				if want := (Handovers{StopMS: 30, JoinMS: 7, CrashMS: 5001}); err != nil || got != want {
					t.Errorf("got %+v and %v, want %+v", got, err, want)
				}
			})
		})
	}
}
