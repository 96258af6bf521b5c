package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	replicaSetPrefix = manifestPrefix + "ReplicaSet/"
	// annotationRevision has the number of a ReplicaSet among those of its Deployment, as in Kubernetes.
	annotationRevision = "deployment.kubernetes.io/revision"
	// annotationDesiredReplicas has the replicas of the Deployment that has left a ReplicaSet, as in Kubernetes.
	annotationDesiredReplicas = "deployment.kubernetes.io/desired-replicas"
)

func isManifestOf(owner, kind string) bool { return strings.HasPrefix(owner, manifestPrefix+kind+"/") }

// replicaSetKey returns the store key of a ReplicaSet in the namespace of a Deployment's row.
func replicaSetKey(owner, name string) string {
	return replicaSetPrefix + path.Dir(splitSetKey(owner)) + "/" + name
}

// replicaSetHead is what adoption needs of a ReplicaSet's manifest.
type replicaSetHead struct {
	Metadata struct {
		Labels      clusterparts.Labels
		Annotations map[string]string
	}
	Spec struct {
		Replicas *int
		Template json.RawMessage
	}
}

// decodeAdoptable returns nil for a ReplicaSet that no Deployment may adopt.
func decodeAdoptable(row []byte) *replicaSetHead {
	head := new(replicaSetHead)
	if !schema.MayMention(row, AnnotationAdoptable) || json.Unmarshal(row, head) != nil ||
		head.Metadata.Annotations[AnnotationAdoptable] != "true" {
		return nil
	}
	return head
}

// watchReplicaSets queues the Deployments that may adopt a ReplicaSet which is new or has changed.
func (c *ownerController) watchReplicaSets(ctx context.Context, due func(string)) error {
	for ev, err := range c.Store.Watch(ctx, raftstore.Range{Prefix: replicaSetPrefix}, raftstore.Local()) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put {
			continue
		}

		if head := decodeAdoptable(ev.Value.Value); head != nil {
			c.mu.Lock()
			c.offerForAdoption(path.Dir(splitSetKey(ev.Key)), head.Metadata.Labels, due)
			c.mu.Unlock()
		}
	}

	return clusterparts.ErrWatchEnded
}

// findReplicaSets returns the ReplicaSets that a Deployment has yet to adopt, or to take pods from, the largest first.
func (c *ownerController) findReplicaSets(ctx context.Context, m *managedSet) (all []*foundReplicaSet, err error) {
	for kv, err := range c.Store.Range(ctx, raftstore.Range{Prefix: replicaSetKey(m.owner, "")}, raftstore.Local()) {
		if err != nil {
			return nil, err
		}

		found, err := c.examineReplicaSet(ctx, m, kv)
		if err != nil {
			return nil, err
		}
		if found != nil {
			all = append(all, found)
		}
	}

	slices.SortStableFunc(all, func(a, b *foundReplicaSet) int { return b.replicas - a.replicas })
	return all, nil
}

// examineReplicaSet returns nil if the Deployment has nothing to do with a ReplicaSet.
func (c *ownerController) examineReplicaSet(
	ctx context.Context, m *managedSet, row raftstore.KV,
) (*foundReplicaSet, error) {
	head := decodeAdoptable(row.Value)
	if head == nil || !m.selector.Matches(head.Metadata.Labels) {
		return nil, nil
	}

	// The Deployment would create pods of the ReplicaSet's template that nobody admits.
	if head.Metadata.Annotations[AnnotationAdmitPods] == "true" && !m.set.AdmitPods {
		return nil, nil
	}

	stored, err := Statuses(c.Store).Get(ctx, row.Key, raftstore.Local())
	if ignoreNotFound(err) != nil {
		return nil, fmt.Errorf("reading the status of %s: %w", row.Key, err)
	}

	status := stored.Value
	if status.Created != row.Create {
		status = Status{}
	}

	found := &foundReplicaSet{
		ref:       ReplicaSetRef{Name: path.Base(row.Key), Created: row.Create, UID: schema.KeptUID(row.Value)},
		row:       row,
		isAdopted: status.Adopter == m.owner && !m.inherited,
		replicas:  *cmp.Or(head.Spec.Replicas, new(1)),
	}
	if status.Retirement != "" && !found.isAdopted {
		return nil, nil
	}

	if err := c.PodCache.WaitRevision(ctx, c.Store.Revision()); err != nil {
		return nil, err
	}
	for _, pod := range c.PodCache.By(ByOwner, row.Key) {
		if pod.Value.Origin.Created == row.Create {
			found.pods = append(found.pods, pod.Value)
		}
	}

	if m.status.indexOfReplicaSet(found.ref) >= 0 && len(found.pods) == 0 {
		return nil, nil
	}

	found.number, _ = strconv.Atoi(head.Metadata.Annotations[annotationRevision]) // without a number it is the oldest
	found.number = min(max(found.number, 0), maxRevisionNumber)
	found.desired, _ = strconv.Atoi(head.Metadata.Annotations[annotationDesiredReplicas])
	if !c.readAsDeployment(m, found, head.Spec.Template) {
		return nil, nil
	}

	return found, nil
}

// maxRevisionNumber leaves room for all later revisions. It cannot be the same on all architectures, since Kubernetes'
// conformance tests continue from a revision of 62 bits.
const maxRevisionNumber = 1 << (strconv.IntSize - 2)

// readAsDeployment reports whether the Deployment would be valid with a ReplicaSet's template.
func (c *ownerController) readAsDeployment(m *managedSet, found *foundReplicaSet, template json.RawMessage) bool {
	tree := asTree(template)
	labels, _ := fieldAt(tree, "metadata", "labels").(map[string]any)
	found.ref.HashLabel, _ = labels[labelTemplateHash].(string)
	delete(labels, labelTemplateHash)

	var err error
	found.setRow, err = restoreTemplate(m.validRow,
		encodeTree(map[string]any{"spec": map[string]any{"template": tree}}))
	if err == nil {
		found.set, err = c.decode(m.key, found.setRow)
	}

	return err == nil
}

// fieldAt returns the value at a path in decoded JSON, or nil.
func fieldAt(tree any, path ...string) any {
	for _, name := range path {
		fields, _ := tree.(map[string]any)
		tree = fields[name]
	}
	return tree
}

// writeReplicaSetsTx retires the ReplicaSets that a plan adopts, and deletes those that the status has no template for.
func (c *ownerController) writeReplicaSetsTx(tx *raftstore.Tx, m *managedSet, changes *Changes) error {
	s := &changes.Status
	for _, a := range changes.replicaSets {
		if kv, err := tx.Get(a.row.Key); err != nil || kv.Mod != a.row.Mod {
			return errOutdated
		}

		if err := a.putNewRevisionTx(tx, m.owner, s); err != nil {
			return err
		}

		// Only a retired ReplicaSet is known to have got no pod since the plan.
		if !a.isAdopted {
			retireTx(tx, a.row.Key, KeepPods, m.owner)
		} else if s.indexOfReplicaSet(a.ref) < 0 && a.movesAllPods {
			tx.Delete(a.row.Key)
		}
	}

	for _, old := range m.stored.Templates {
		isDropped := m.inherited || s.indexOfReplicaSet(old.ReplicaSet) < 0
		if isDropped && old.ReplicaSet != changes.leftTemplate.ReplicaSet {
			deleteReplicaSetTx(tx, m.owner, old.ReplicaSet)
		}
	}

	if changes.leftTemplate.Hash != "" {
		return leaveReplicaSetTx(tx, m, changes.leftTemplate)
	}
	return nil
}

func (a *replicaSetAdoption) putNewRevisionTx(tx *raftstore.Tx, owner string, s *Status) error {
	if i := s.indexOfTemplate(a.hash); a.isNew && i >= 0 {
		return putRevisionTx(tx, owner, s.Templates[i], &a.set, a.setRow)
	}
	return nil
}

// commitRevisionsFirst is commitChanges for a plan whose adopted revision does not fit one transaction with the
// Deployment's own revision. Nothing reads the adopted revision before the status lists it. If no later plan lists it
// either, it stays until the Deployment goes, so this is only the last resort.
func (c *ownerController) commitRevisionsFirst(
	ctx context.Context, m *managedSet, changes Changes, expiredReadings []string,
) (time.Duration, error) {
	for i := range changes.replicaSets {
		a := &changes.replicaSets[i]
		_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
			if kv, err := tx.Get(m.owner); err != nil || kv.Mod != m.row.Mod {
				return errOutdated
			}
			return a.putNewRevisionTx(tx, m.owner, &changes.Status)
		}, c.Fenced())

		if err != nil {
			return 0, fmt.Errorf("storing the template of %s: %w", a.row.Key, err)
		}
		a.isNew = false
	}

	return c.commitChanges(ctx, m, changes, expiredReadings)
}

// deleteReplicaSetTx deletes the row of a ReplicaSet that a Deployment has adopted. ref may be zero.
func deleteReplicaSetTx(tx *raftstore.Tx, owner string, ref ReplicaSetRef) {
	if ref.Name == "" {
		return
	}
	if row, s := readStatusTx(tx, replicaSetKey(owner, ref.Name)); row.Create == ref.Created && s.Adopter == owner {
		tx.Delete(row.Key)
	}
}

// leaveReplicaSetTx makes a ReplicaSet of its own out of a template of a Deployment that goes. The ReplicaSet then
// adopts the pods that the Deployment has released.
func leaveReplicaSetTx(tx *raftstore.Tx, m *managedSet, t TemplateStatus) error {
	name := nameReplicaSet(path.Base(m.key), t)
	key := replicaSetKey(m.owner, name)

	row, err := tx.Get(key)
	switch {
	case err == nil && row.Create == t.ReplicaSet.Created:
		return resumeReplicaSetTx(tx, row, t, m.status.Replicas)
	case err == nil: // another ReplicaSet has the name, and the pods stay without a set
		return nil
	}

	var revision Revision
	kv, err := tx.Get(revisionKey(m.owner, t.Hash))
	if err != nil || json.Unmarshal(kv.Value, &revision) != nil {
		return ignoreNotFound(err)
	}

	tx.Put(key, encodeReplicaSet(m, name, t, revision.Row))
	return nil
}

// nameReplicaSet shortens the Deployment's name, if the name of a set could not be that long.
func nameReplicaSet(deployment string, t TemplateStatus) string {
	start := strings.TrimRight(deployment[:min(len(deployment), 252-len(t.Hash))], ".-")
	return cmp.Or(t.ReplicaSet.Name, start+"-"+t.Hash)
}

// resumeReplicaSetTx hands an adopted ReplicaSet back, with the size and the revision that it last had in a Deployment
// of so many replicas.
func resumeReplicaSetTx(tx *raftstore.Tx, row raftstore.KV, t TemplateStatus, desired int) (err error) {
	latest := encodeTree(map[string]any{
		"spec": map[string]any{"replicas": t.Replicas},
		"metadata": map[string]any{"annotations": map[string]string{
			annotationRevision:        strconv.Itoa(t.Number),
			annotationDesiredReplicas: strconv.Itoa(desired),
		}},
	})

	data := row.Value
	for _, field := range [][]string{
		{"spec", "replicas"},
		{"metadata", "annotations", annotationRevision},
		{"metadata", "annotations", annotationDesiredReplicas},
	} {
		data, err = copyJSONField(data, latest, field)
		if err != nil {
			return fmt.Errorf("updating %s: %w", row.Key, err)
		}
	}

	retireTx(tx, row.Key, "", "")
	tx.Put(row.Key, data, raftstore.OnLease(row.Lease))
	return nil
}

// encodeReplicaSet returns the manifest that Kubernetes' controller would have made of a version of a Deployment.
func encodeReplicaSet(m *managedSet, name string, t TemplateStatus, deployment json.RawMessage) []byte {
	tree := asTree(deployment)
	withHash := func(path ...string) map[string]any {
		parent, _ := fieldAt(tree, path[:len(path)-1]...).(map[string]any)
		labels, _ := parent[path[len(path)-1]].(map[string]any)
		if labels == nil {
			labels = map[string]any{}
		}

		labels[labelTemplateHash] = cmp.Or(t.ReplicaSet.HashLabel, t.Hash)
		if parent != nil {
			parent[path[len(path)-1]] = labels
		}
		return labels
	}

	withHash("spec", "selector", "matchLabels")
	metadata := pickFields(fieldAt(tree, "metadata"), "namespace")
	metadata["name"] = name

	labels := maps.Clone(withHash("spec", "template", "metadata", "labels"))
	if takeStandInsLabel(fieldAt(tree, "metadata")) {
		labels[schema.LabelStandIns] = schema.StandInsValue
	}
	metadata["labels"] = labels

	annotations := map[string]string{
		AnnotationAdoptable:       "true",
		annotationRevision:        strconv.Itoa(t.Number),
		annotationDesiredReplicas: strconv.Itoa(m.status.Replicas),
		schema.AnnotationKeptUID:  schema.UID(m.owner, m.row.Create, t.Hash),
	}
	if m.set.AdmitPods {
		annotations[AnnotationAdmitPods] = "true"
	}
	metadata["annotations"] = annotations

	spec := pickFields(fieldAt(tree, "spec"), "selector", "template", "minReadySeconds")
	spec["replicas"] = t.Replicas
	return encodeTree(map[string]any{"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata, "spec": spec})
}

// DeleteRevisionTx deletes a template of the set of a row, as deleting a ReplicaSet or a ControllerRevision does in
// Kubernetes. owner is the row's key in the store, and hash names the template. The template has
// TemplateStatus.Deleted until no pod uses it. A Deployment deletes the template's pods at once, and begins anew if the
// template is its current template. The pods of other kinds stay.
//
// Errors: raftstore.ErrNotFound if the set has no such template; the errors of the store.
//
// The API server calls this function when a ReplicaSet or ControllerRevision is deleted.
func DeleteRevisionTx(tx *raftstore.Tx, owner, hash string) error {
	_, s := readStatusTx(tx, owner)
	i := s.indexOfTemplate(hash)
	if i < 0 {
		return fmt.Errorf("workload: %s has no template %.20q: %w", owner, hash, raftstore.ErrNotFound)
	}

	s.Templates[i].Deleted = true
	return table.NewOn[Status](nil, statusPrefix).PutTx(tx, owner, s) // the transaction has the store
}

// takeDeletions copies TemplateStatus.Deleted from a stored status, and reports whether that was news.
func (s *Status) takeDeletions(stored *Status) (isNews bool) {
	for _, deleted := range stored.Templates {
		i := s.indexOfTemplate(deleted.Hash)
		if !deleted.Deleted || i < 0 || s.Templates[i].Deleted || s.Templates[i].Number != deleted.Number {
			continue
		}

		if !isNews {
			*s = s.clone()
		}
		s.Templates[i].Deleted = true
		isNews = true
	}

	return isNews
}

// noteDeletedRevisions takes over what DeleteRevisionTx has written.
func (c *ownerController) noteDeletedRevisions(m *managedSet) {
	row, _ := c.statuses.Get(m.owner)
	if row.Value.Created != m.row.Create || !m.status.takeDeletions(&row.Value) {
		return
	}

	if m.planner != nil && m.set.effectiveKind() == Deployment {
		m.planner.hash = m.planner.findName(Deployment, m.status.Templates)
	}
}

// missesDeletionTx reports whether a plan was made without knowing of a template that is deleted.
func missesDeletionTx(tx *raftstore.Tx, m *managedSet) bool {
	kv, err := tx.Get(statusPrefix + m.owner)
	if err != nil || !mayHaveMember(kv.Value, "deleted") {
		return false
	}

	_, stored := readStatusTx(tx, m.owner)
	known := m.status
	return known.takeDeletions(&stored)
}
