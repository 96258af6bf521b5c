package shards

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"strconv"
	"unsafe"

	"github.com/clusterparts/clusterparts"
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
func (g *Group) Owner(key string) (Owner, bool) { return g.OwnerOf(g.ShardOf(key)) }

// OwnerOf is [Group.Owner] for the number of a shard. A number that the group lacks has no owner.
func (g *Group) OwnerOf(shard int) (Owner, bool) {
	if shard < 0 || shard >= g.shards {
		return Owner{}, false
	}
	return g.ownerIn(g.view.Load(), shard)
}

// Owners returns the owners of all shards that have one, in the order of the shards.
func (g *Group) Owners() []Owner {
	v := g.view.Load()
	owners := make([]Owner, 0, g.shards)
	for shard := range g.shards {
		if owner, ok := g.ownerIn(v, shard); ok {
			owners = append(owners, owner)
		}
	}
	return owners
}

// Watch follows what [Group.Owners] returns, as a [clusterparts.Watch]. A key is the shard's number in decimal. Errors:
// ctx's error, and that of [Group.Err].
func (g *Group) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[Owner], error] {
	return g.owners.Watch(ctx)
}

// reportOwner tells the watchers if a shard's owner has changed.
func (g *Group) reportOwner(shard int) {
	g.ownersMu.Lock()
	defer g.ownersMu.Unlock()

	key, v := strconv.Itoa(shard), g.view.Load()
	reported, _ := g.owners.Get(key)
	switch owner, ok := g.ownerIn(v, shard); {
	case !ok:
		g.owners.Delete(key, v.revision)
	case owner != reported:
		g.owners.Put(key, owner, v.revision)
	}
}

// WaitOwner is Owner, but waits while the shard has none. Errors: ctx's error, and that of [Group.Err].
func (g *Group) WaitOwner(ctx context.Context, key string) (owner Owner, _ error) {
	shard := g.ShardOf(key)
	err := g.await(ctx, func() (ok bool) {
		owner, ok = g.OwnerOf(shard)
		return ok
	})
	if err != nil {
		return Owner{}, fmt.Errorf("shards: waiting for an owner of shard %d: %w", shard, err)
	}
	return owner, nil
}

func (g *Group) ownerIn(v *view, shard int) (Owner, bool) {
	stored := v.owner(shard)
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
