package shards

import (
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

const shardsPerChunk = 64

// ownerChunk has the owners' rows of consecutive shards, or nil where there is no row.
type ownerChunk [shardsPerChunk]*stored[memberRow]

// view has the rows of a group at one revision. It does not change once it is published. It shares the chunks that
// have not changed with the view before it, so that making and comparing views costs what has changed.
type view struct {
	revision raftstore.Revision
	shards   int
	members  map[string]*stored[memberRow]
	kept     map[string]*stored[keptRow]
	owners   []*ownerChunk
	plan     *plan
}

func newView(shards int) *view {
	v := &view{
		shards:  shards,
		members: map[string]*stored[memberRow]{},
		kept:    map[string]*stored[keptRow]{},
		owners:  make([]*ownerChunk, (shards+shardsPerChunk-1)/shardsPerChunk),
	}

	for i := range v.owners {
		v.owners[i] = new(ownerChunk)
	}
	return v
}

func (v *view) owner(shard int) *stored[memberRow] {
	return v.owners[shard/shardsPerChunk][shard%shardsPerChunk]
}

// takesShards reports whether there is a member of that name that is not stopping.
func (v *view) takesShards(name string) bool {
	member := v.members[name]
	return member != nil && member.row.Name == name && !member.row.IsLeaving
}

// changedShards returns those whose rows differ from another view's.
func (v *view) changedShards(other *view) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, chunk := range v.owners {
			if chunk == other.owners[i] {
				continue
			}

			for j, owner := range chunk {
				if owner != other.owners[i][j] && !yield(i*shardsPerChunk+j) {
					return
				}
			}
		}
	}
}

// draft is the view that is to follow the published one.
type draft struct {
	*view
	published *view
}

func (v *view) beginDraft() *draft {
	next := &view{
		shards: v.shards, members: maps.Clone(v.members), kept: maps.Clone(v.kept), owners: slices.Clone(v.owners),
	}
	return &draft{next, v}
}

// apply takes a Put or a Delete. key is without the group's prefix.
func (d *draft) apply(key string, event clusterparts.Event[raftstore.KV]) error {
	isPut := event.Op == clusterparts.Put
	if key == settingsKey && isPut {
		return checkSettings(event.Value.Value, d.shards)
	}

	if name, ok := strings.CutPrefix(key, membersPrefix); ok {
		setRow(d.members, name, event, d.published.members[name])
	}
	if name, ok := strings.CutPrefix(key, keptPrefix); ok {
		setRow(d.kept, name, event, d.published.kept[name])
	}

	if number, ok := strings.CutPrefix(key, ownersPrefix); ok {
		shard, err := strconv.Atoi(number)
		switch {
		case err != nil || shard < 0 || shard >= d.shards: // the settings will tell why
		case isPut:
			d.setOwner(shard, decode(event.Value, d.published.owner(shard)))
		default:
			d.setOwner(shard, nil)
		}
	}

	return nil
}

func setRow[T memberRow | keptRow](
	rows map[string]*stored[T], name string, event clusterparts.Event[raftstore.KV], published *stored[T],
) {
	if event.Op == clusterparts.Put {
		rows[name] = decode(event.Value, published)
	} else {
		delete(rows, name)
	}
}

func (d *draft) setOwner(shard int, owner *stored[memberRow]) {
	i := shard / shardsPerChunk
	if d.owners[i] == d.published.owners[i] {
		d.owners[i] = new(*d.owners[i])
	}
	d.owners[i][shard%shardsPerChunk] = owner
}

// finish returns the view, with its plan.
func (d *draft) finish(revision raftstore.Revision) *view {
	d.revision, d.plan = revision, d.published.plan
	if !d.followsPlanOf(d.published) {
		d.plan = d.makePlan()
	}
	return d.view
}
