package shards

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"unsafe"
)

// Owner is the member that owns a shard.
type Owner struct {
	Shard      int
	Name, Addr string // see [Member]
	Token      uint64 // see [Held.Token]

	// Held is set if this group's [Group.Run] holds the shard. Test it, and not Name, to tell whether to serve or to
	// forward: Name may be that of an earlier process.
	Held *Held
}

// ShardOf returns the shard of a key: the first 8 bytes of its SHA-256, as a big-endian number, modulo the number of
// shards. That mapping never changes.
func (g *Group) ShardOf(key string) int {
	sum := sha256.Sum256(unsafe.Slice(unsafe.StringData(key), len(key))) // a conversion would allocate
	return int(binary.BigEndian.Uint64(sum[:]) % uint64(g.shards))
}

// Owner returns the owner of a key's shard, or false if it has none. Owner neither allocates nor takes a lock.
//
// The result can be outdated, as in a process that is cut off, and a member that has crashed is the owner until its
// Member.TTL is over. So a member that is sent a request looks the key up again, and refuses if it does not hold it.
func (g *Group) Owner(key string) (Owner, bool) { return g.ownerOf(g.ShardOf(key)) }

// WaitOwner is Owner, but waits while the shard has none. Errors: ctx's error, and that of [Group.Err].
func (g *Group) WaitOwner(ctx context.Context, key string) (Owner, error) {
	return g.awaitOwner(ctx, g.ShardOf(key), 0)
}

// awaitOwner waits for the tenure with a token, or a later one.
func (g *Group) awaitOwner(ctx context.Context, shard int, token uint64) (owner Owner, _ error) {
	err := g.await(ctx, func() (ok bool) {
		owner, ok = g.ownerOf(shard)
		return ok && owner.Token >= token
	})
	if err != nil {
		return Owner{}, fmt.Errorf("shards: waiting for an owner of shard %d: %w", shard, err)
	}
	return owner, nil
}

func (g *Group) ownerOf(shard int) (Owner, bool) {
	stored := g.view.Load().owners[shard]
	if stored == nil || stored.row.Name == "" || g.life.Err() != nil {
		return Owner{}, false
	}

	owner := Owner{Shard: shard, Name: stored.row.Name, Addr: stored.row.Addr, Token: stored.created}
	held := g.local[shard].Load()
	isOwnTenure := held != nil && held.token == stored.created

	switch {
	case isOwnTenure && held.ctx.Err() == nil:
		owner.Held = held
	case isOwnTenure, int64(stored.lease) == g.lease.Load(): // it has ended here, or has not begun yet
		return Owner{}, false
	}
	return owner, true
}
