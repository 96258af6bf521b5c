package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// contents are the manifests and tags of one repository. Its methods decide what is needed, and do no I/O.
type contents struct {
	repository string
	manifests  map[digest.Digest]*storedManifest
	tags       map[string]storedTag
	uses       uses // set by the caller
	isDamaged  bool // the row of a manifest or a tag is
}

type storedManifest struct {
	manifestRow
	id       digest.Digest
	revision raftstore.Revision
	// isDamaged means that the row cannot be read, so that nobody knows which blobs and parts the manifest has.
	isDamaged bool

	currentTags []string
	// parts are the manifests of an index, and those that refer to this one, such as signatures.
	parts  []*storedManifest
	isPart bool

	// These are set only within a deletion. isBeingPushed means that a push from Go has reserved the manifest.
	isReserved, isBeingPushed bool
	// isRecent means that a client has pushed the manifest over HTTP within Config.CollectAfter, and may still deploy
	// it by its digest. Only findUnused sets it.
	isRecent bool
}

type storedTag struct {
	id       digest.Digest // "" if the row is damaged
	revision raftstore.Revision
}

// readContents returns one repository or, for "", all repositories. It reads manifests and tags at different revisions.
func (r *Registry) readContents(ctx context.Context, repository string) (map[string]*contents, error) {
	var rows []raftstore.KV
	for _, selected := range r.contentRanges(repository) {
		for kv, err := range r.node.Store.Range(ctx, selected) {
			if err != nil {
				return nil, fmt.Errorf("reading the repositories: %w", err)
			}
			rows = append(rows, kv)
		}
	}

	return r.decodeContents(repository, rows), nil
}

// readRepository returns a repository with its uses.
func (r *Registry) readRepository(ctx context.Context, repository string) (*contents, error) {
	all, err := r.readContents(ctx, repository)
	if err != nil {
		return nil, err
	}
	return all[repository], r.addUses(ctx, all)
}

func (r *Registry) addUses(ctx context.Context, all map[string]*contents) error {
	if len(all) == 0 {
		return nil
	}

	found, err := r.findUses(ctx, slices.Collect(maps.Keys(all))...)
	for repository, c := range all {
		c.uses = found[repository]
	}

	return err
}

// readContentsTx makes the transaction conflict with every change of the repository.
func (r *Registry) readContentsTx(tx *raftstore.Tx, repository string) *contents {
	var rows []raftstore.KV
	for _, selected := range r.contentRanges(repository) {
		rows = slices.AppendSeq(rows, tx.Range(selected))
	}

	return r.decodeContents(repository, rows)[repository]
}

func (r *Registry) contentRanges(repository string) []raftstore.Range {
	if repository == "" {
		return []raftstore.Range{{Prefix: r.tags.Prefix()}, {Prefix: r.manifests.Prefix()}}
	}
	return []raftstore.Range{{Prefix: r.tagsOf(repository).Prefix()}, {Prefix: r.manifestsOf(repository).Prefix()}}
}

// decodeContents has an entry for the wanted repository, even if that is empty.
func (r *Registry) decodeContents(wanted string, rows []raftstore.KV) map[string]*contents {
	all := map[string]*contents{}
	find := func(repository string) *contents {
		if all[repository] == nil {
			all[repository] = &contents{
				repository: repository,
				manifests:  map[digest.Digest]*storedManifest{},
				tags:       map[string]storedTag{},
			}
		}
		return all[repository]
	}

	if wanted != "" {
		find(wanted)
	}

	for _, kv := range rows {
		if key, isTag := strings.CutPrefix(kv.Key, r.tags.Prefix()); isTag {
			repository, name := splitKey(key)
			find(repository).addTag(name, kv)
			continue
		}

		// No client can pull or remove a manifest whose key has no digest.
		repository, id := splitKey(strings.TrimPrefix(kv.Key, r.manifests.Prefix()))
		if digest.Digest(id).Validate() == nil {
			find(repository).addManifest(digest.Digest(id), kv)
		}
	}

	for _, c := range all {
		c.link()
	}

	return all
}

func (c *contents) addTag(name string, kv raftstore.KV) {
	tag := storedTag{revision: kv.Mod}
	if json.Unmarshal(kv.Value, &tag.id) != nil || tag.id.Validate() != nil {
		tag.id = ""
		c.isDamaged = true
	}

	c.tags[name] = tag
}

func (c *contents) addManifest(id digest.Digest, kv raftstore.KV) {
	m := &storedManifest{id: id, revision: kv.Mod}
	if json.Unmarshal(kv.Value, &m.manifestRow) != nil || !slices.Contains(m.Blobs, id) {
		m.manifestRow = manifestRow{Blobs: []digest.Digest{id}}
		m.isDamaged = true
		c.isDamaged = true
	}

	c.manifests[id] = m
}

// link fills in the tags and the parts of each manifest.
func (c *contents) link() {
	for _, name := range slices.Sorted(maps.Keys(c.tags)) {
		if m := c.manifests[c.tags[name].id]; m != nil {
			m.currentTags = append(m.currentTags, name)
			// stored: v0.3.0
			m.addTags(name) // a server of an earlier version has not
		}
	}

	for _, m := range c.manifests {
		for _, id := range m.Blobs {
			if part := c.manifests[id]; part != nil && part != m {
				m.parts = append(m.parts, part)
				part.isPart = true
			}
		}

		if subject := c.manifests[m.Subject]; subject != nil {
			subject.parts = append(subject.parts, m)
			m.isPart = true
		}
	}
}

// untag forgets that a tag exists, but not that its manifest has had the tag.
func (c *contents) untag(name string) {
	if m := c.manifests[c.tags[name].id]; m != nil {
		m.currentTags = without(m.currentTags, name)
	}
	delete(c.tags, name)
}

// untagged returns the images that no name keeps, the newest first. The parts of an image are left out.
func (c *contents) untagged() (list []*storedManifest) {
	if c.isDamaged { // the damaged row may name any of them
		return nil
	}

	for _, m := range c.manifests {
		if !m.isPart && !m.isNamed() {
			list = append(list, m)
		}
	}

	slices.SortFunc(list, func(a, b *storedManifest) int {
		return cmp.Or(cmp.Compare(b.revision, a.revision), cmp.Compare(a.id, b.id))
	})

	return list
}

func (m *storedManifest) isNamed() bool { return len(m.currentTags) > 0 || m.Pinned }

// usersOf returns the users that name a manifest, or that may run it by a tag that it has had.
func (c *contents) usersOf(m *storedManifest) []imageUser {
	users := slices.Clone(c.uses.byDigest[m.id])
	for name, ofTag := range c.uses.byTag {
		if !m.mayHaveHad(name) {
			continue
		}

		tag := c.tags[name]
		for _, u := range ofTag {
			if tag.id == m.id || u.mayRunReplaced(tag) {
				users = append(users, u)
			}
		}
	}

	return users
}

// usersNeeding returns the users of all manifests that have a blob or a manifest, directly or through an index.
func (c *contents) usersNeeding(id digest.Digest) (users []imageUser) {
	isSeen := map[digest.Digest]bool{}
	for queue := []digest.Digest{id}; len(queue) > 0; queue = queue[1:] {
		for _, m := range c.manifests {
			if !isSeen[m.id] && slices.Contains(m.Blobs, queue[0]) {
				isSeen[m.id] = true
				queue = append(queue, m.id)
				users = append(users, c.usersOf(m)...)
			}
		}
	}

	return users
}

// withParts returns the manifests, their parts, and the parts of those.
func withParts(manifests ...*storedManifest) map[*storedManifest]bool {
	all := map[*storedManifest]bool{}
	for queue := slices.Clone(manifests); len(queue) > 0; queue = queue[1:] {
		if m := queue[0]; !all[m] {
			all[m] = true
			queue = append(queue, m.parts...)
		}
	}

	return all
}

// withOwnParts returns the images, and those of their parts that are not needed themselves, nor by another manifest.
func (c *contents) withOwnParts(images []*storedManifest, isNeeded func(*storedManifest) bool) (own []*storedManifest) {
	reached := withParts(images...)

	var staying []*storedManifest
	for _, m := range c.manifests {
		if !reached[m] || !slices.Contains(images, m) && isNeeded(m) {
			staying = append(staying, m)
		}
	}

	isKept := withParts(staying...)
	for m := range reached {
		if !isKept[m] || slices.Contains(images, m) {
			own = append(own, m)
		}
	}

	return own
}

// namesOf returns the sorted names of the users, each once.
func namesOf(users []imageUser) (names []string) {
	for _, u := range users {
		names = append(names, u.name)
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// unfinished leaves out the pods that will not run again.
func unfinished(users []imageUser) []imageUser {
	return slices.DeleteFunc(slices.Clone(users), func(u imageUser) bool { return u.isFinished })
}
