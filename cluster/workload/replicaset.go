package workload

import (
	"cmp"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// AnnotationAdoptable lets a Deployment of Tables.Manifests adopt the ReplicaSet whose manifest has this annotation
// with the value "true". The Deployment's selector must match the ReplicaSet's labels. The ReplicaSet's template then
// becomes one of the Deployment's templates, and its pods go to the Deployment. The ReplicaSet's row stays, without
// pods, for as long as the Deployment keeps that template.
const AnnotationAdoptable = "clusterparts.github.io/adoptable"

// ReplicaSetRef names a ReplicaSet of Tables.Manifests that a Deployment of the same namespace has adopted.
type ReplicaSetRef struct {
	Name    string             `json:"name,omitempty"`
	Created raftstore.Revision `json:"created,omitempty"` // the revision that created the ReplicaSet's row
	// HashLabel is the label pod-template-hash of the ReplicaSet's template, if the template has that label.
	HashLabel string `json:"hashLabel,omitempty"`
	// UID is the ReplicaSet's UID in Kubernetes' API, if an earlier Deployment has left the ReplicaSet behind.
	UID string `json:"uid,omitempty"`
}

// foundReplicaSet is a ReplicaSet that a Deployment may adopt, or has begun to adopt.
type foundReplicaSet struct {
	ref       ReplicaSetRef
	row       raftstore.KV
	isAdopted bool // its status names the Deployment
	number    int  // of its revision in the Deployment that has made it, or 0
	desired   int  // the replicas of that Deployment, or 0
	replicas  int
	pods      []*Pod

	// set and setRow are the Deployment as it would be with the ReplicaSet's template.
	set    Set
	setRow []byte
}

// replicaSetAdoption is what a plan does to a foundReplicaSet.
type replicaSetAdoption struct {
	*foundReplicaSet
	hash         string
	isNew        bool // the plan has added the template, whose revision is yet to be stored
	movesAllPods bool
}

// isReplicaSet reports whether the set is a ReplicaSet or ReplicationController that behaves as in Kubernetes: a new
// template is only for new pods.
func (s *Set) isReplicaSet() bool {
	return s.AdmitPods && s.converted != nil && s.converted.isReplicaSet
}

// shareReplicas takes the place of a rollout in a ReplicaSet. Each earlier template keeps the pods that it has, unless
// the set has too many pods.
func (r *plan) shareReplicas() {
	s := r.status
	surplus := max(s.Active-s.Replicas, 0)

	var cheapest []*indexedPod
	for _, hash := range r.pods.listTemplates() {
		taken := 0
		r.pods.templates[hash].byValue.Scan(func(p *indexedPod) bool {
			if taken < surplus {
				cheapest = append(cheapest, p)
			}
			taken++
			return taken < surplus
		})
	}

	slices.SortStableFunc(cheapest, func(a, b *indexedPod) int { return compareByValue(a, b) })

	going := map[string]int{}
	for _, p := range cheapest[:surplus] {
		going[p.Origin.Template]++
	}

	left := s.Replicas
	newest := len(s.Templates) - 1
	for i := range s.Templates[:newest] {
		t := &s.Templates[i]
		active, _ := r.pods.countTemplate(t.Hash)
		t.Replicas = active - going[t.Hash]
		left -= t.Replicas
	}
	s.Templates[newest].Replicas = left
}

// isScaled reports whether the Deployment's replicas have changed. A new Deployment that adopts ReplicaSets compares
// with the Deployment that has left them, if there was one.
func (r *plan) isScaled() bool {
	before := r.in.Status
	if len(before.Templates) > 0 || len(r.out.replicaSets) == 0 {
		return r.status.Replicas != before.Replicas
	}

	return slices.ContainsFunc(r.out.replicaSets, func(a replicaSetAdoption) bool {
		return a.replicas > 0 && a.desired > 0 && a.desired != r.status.Replicas
	})
}

// adoptReplicaSets lists the templates before it moves any pod, so that the Deployment knows how many pods it has.
func (r *plan) adoptReplicaSets() {
	for _, found := range r.in.replicaSets {
		if r.room == 0 {
			return
		}
		r.out.replicaSets = append(r.out.replicaSets, r.listReplicaSet(found))
	}

	for i := range r.out.replicaSets {
		adoption := &r.out.replicaSets[i]
		for _, p := range adoption.pods {
			if !r.adoptPod(p, Origin{Template: adoption.hash, Number: -1}) {
				return
			}
		}
		adoption.movesAllPods = true
	}
}

// roomOfRevision is how many pods take about as much of a transaction as a revision does.
const roomOfRevision = 4

// listReplicaSet adds the template of a ReplicaSet to the status, unless the status has an equal template.
func (r *plan) listReplicaSet(found *foundReplicaSet) replicaSetAdoption {
	s := r.status
	if i := s.indexOfReplicaSet(found.ref); i >= 0 {
		return replicaSetAdoption{foundReplicaSet: found, hash: s.Templates[i].Hash}
	}

	known := s.Templates
	if s.indexOfTemplate(r.hash) < 0 {
		known = append(slices.Clip(known), TemplateStatus{Hash: r.hash, Written: r.written, Sum: r.sum})
	}

	other := planner{content: found.set.templateHash(), written: found.set.writtenHash(), sum: found.set.admissionSum()}
	hash := other.findName(Deployment, known)

	// A ReplicaSet that has only pods left to move takes no room, or a small plan would never get to the pods.
	isListed := s.indexOfTemplate(hash) >= 0
	if !isListed || !found.isAdopted {
		r.room = max(r.room-roomOfRevision, 0)
	}
	if isListed {
		return replicaSetAdoption{foundReplicaSet: found, hash: hash}
	}

	r.in.History = maps.Clone(r.in.History)
	if r.in.History == nil {
		r.in.History = map[string]Pod{}
	}
	r.in.History[hash] = found.set.Pod

	r.insertTemplate(TemplateStatus{
		Hash:       hash,
		Number:     found.number,
		Replicas:   found.replicas,
		Written:    other.written,
		Sum:        other.sum,
		Created:    r.in.Now,
		ReplicaSet: found.ref,
	})

	return replicaSetAdoption{foundReplicaSet: found, hash: hash, isNew: true}
}

// insertTemplate keeps the templates in the order of their numbers, and the newest template of a running Deployment
// last.
func (r *plan) insertTemplate(t TemplateStatus) {
	all := r.status.Templates
	end := len(all)
	if len(r.in.Status.Templates) > 0 {
		end--
		all[end].First = all[end].firstNumber()
		all[end].Number = max(all[end].Number, t.Number+1)
	}

	at, _ := slices.BinarySearchFunc(all[:end], t.Number+1, func(other TemplateStatus, number int) int {
		return cmp.Compare(other.Number, number)
	})
	r.status.Templates = slices.Insert(all, at, t)
}

func (s *Status) indexOfTemplate(hash string) int {
	return slices.IndexFunc(s.Templates, func(t TemplateStatus) bool { return t.Hash == hash })
}

func (s *Status) indexOfReplicaSet(ref ReplicaSetRef) int {
	return slices.IndexFunc(s.Templates, func(t TemplateStatus) bool {
		return t.ReplicaSet.Name == ref.Name && t.ReplicaSet.Created == ref.Created
	})
}
