package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// GateAdmission is the scheduling gate behind which a new pod of a set with [Set.AdmitPods] waits. The API server of
// package cluster/apiserver admits such pods. A program without that server watches the pods, and calls [Pods.AdmitTx]
// or [Pods.RefuseTx] for each pod that [Pod.AwaitsAdmission].
const GateAdmission = "clusterparts.github.io/admission"

// AnnotationAdmitPods sets Set.AdmitPods on the manifest of a set, if its value is "true".
const AnnotationAdmitPods = "clusterparts.github.io/admit-pods"

// AnnotationAwaitsAdmission is among the Annotations of each job that a CronJob with [Set.AdmitPods] starts. The job
// creates no pods while the job has this annotation, and its template may still change. To admit the job, remove the
// annotation. To refuse the job, make the reason the annotation's value.
const AnnotationAwaitsAdmission = "clusterparts.github.io/awaits-admission"

// reasonRefused is the PodStatus.Reason of a pod that admission has refused.
const reasonRefused = "FailedCreate"

// maxRefusalBytes keeps the words of a webhook from filling rows.
const maxRefusalBytes = 2048

// AwaitsAdmission reports whether the pod belongs to a set, and has not been admitted yet.
func (p *Pod) AwaitsAdmission() bool {
	return p.Origin.Kind != "" && slices.Contains(p.Gates, GateAdmission)
}

func (p *Pod) isRefused() bool { return p.Status.Reason == reasonRefused && p.AwaitsAdmission() }

// AwaitsAdmission reports whether the set is a job with [AnnotationAwaitsAdmission].
func (s *Set) AwaitsAdmission() bool {
	_, waits := s.Annotations[AnnotationAwaitsAdmission]
	return waits && s.Kind == Job
}

// AdmitTx lets a pod that awaits admission be scheduled, and creates those of its Status.NewClaims that do not exist.
// admitted is the pod's row as the caller has read it, with any changes that admission has made to the value. Changes
// of the pod's Owner, Origin and Status are ignored.
//
// Errors: raftstore.ErrNotFound if the pod is gone; raftstore.ErrConflict if the row no longer has admitted.Revision,
// or the pod awaits no admission; a *clusterparts.FieldError for each invalid field, and for labels that the
// set's Selector does not match.
func (t *Pods) AdmitTx(tx *raftstore.Tx, admitted table.Row[Pod]) error {
	waiting, err := t.readWaitingTx(tx, admitted.Key, admitted.Revision)
	if err != nil {
		return err
	}

	p := admitted.Value
	p.Namespace, p.Name, p.Owner, p.Origin = waiting.Namespace, waiting.Name, waiting.Owner, waiting.Origin
	p.Status = PodStatus{Created: time.Now().UTC(), Serial: waiting.Status.Serial}

	p.Gates = slices.DeleteFunc(slices.Clone(p.Gates), func(gate string) bool { return gate == GateAdmission })
	p.keepIdentity(waiting)
	p.listEphemeralClaims(waiting)
	if err := p.Validate(); err != nil {
		return err
	}
	if err := checkStaysInSetTx(tx, waiting, &p); err != nil {
		return err
	}

	for _, claim := range waiting.Status.NewClaims {
		if err := t.claims.createTx(tx, claim); err != nil {
			return err
		}
	}

	return putPodTx(tx, &p)
}

// checkStaysInSetTx refuses labels for which the set would release the pod, and create pod after pod.
func checkStaysInSetTx(tx *raftstore.Tx, waiting, admitted *Pod) error {
	others := maps.Clone(admitted.Labels)
	for _, label := range slices.Concat(jobUIDLabels, []string{labelTemplateHash, labelRevisionHash}) {
		if waiting.Labels[label] == "" { // the API server adds these labels to each pod
			delete(others, label)
		}
	}
	if maps.Equal(others, waiting.Labels) {
		return nil
	}

	var revision struct{ Selector *clusterparts.Selector }
	kv, _ := tx.Get(revisionKey(waiting.Owner, waiting.Origin.Template)) // an error of the store also fails tx
	_ = json.Unmarshal(kv.Value, &revision)                              // without a revision the set is gone

	isStray := waiting.Origin.Kind == Job && hasLeftItsJob(admitted)
	if revision.Selector != nil {
		isStray = !revision.Selector.Matches(admitted.Labels)
	}
	if isStray {
		return fieldError("Pod", admitted.Key(), "metadata.labels", "must match the selector of the pod's set")
	}

	return nil
}

// RefuseTx says why a pod is not admitted. The pod keeps waiting, so the caller should try again later. The first
// 2 KiB of why become the pod's Status.Message, and its set's Status.Refusal. revision is the revision of the row that
// was refused. The errors are the first two of [Pods.AdmitTx].
func (t *Pods) RefuseTx(tx *raftstore.Tx, key string, revision raftstore.Revision, why string) error {
	if _, err := t.readWaitingTx(tx, key, revision); err != nil {
		return err
	}

	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.Status.Reason = reasonRefused
		p.Status.Cause, p.Status.Message = cause.Refused, shortenRefusal(cmp.Or(why, "admission has refused it"))
		return nil
	})
}

func shortenRefusal(why string) string {
	return string(bytes.ToValidUTF8([]byte(why[:min(len(why), maxRefusalBytes)]), nil))
}

// readWaitingTx returns a pod that must not be modified.
func (t *Pods) readWaitingTx(tx *raftstore.Tx, key string, revision raftstore.Revision) (*Pod, error) {
	kv, err := tx.Get(podPrefix + key)
	if err != nil {
		return nil, err
	}

	p, err := (*t.decode)(kv.Value)
	if err != nil {
		return nil, err
	}
	if kv.Mod != revision || !p.AwaitsAdmission() || p.Status.Node != "" {
		return nil, fmt.Errorf("workload: pod %s has changed, or awaits no admission: %w", key, raftstore.ErrConflict)
	}

	return p, nil
}

func putPodTx(tx *raftstore.Tx, p *Pod) error {
	row, err := json.Marshal(p)
	if err != nil {
		return fmt.Errorf("workload: encoding pod %s: %w", p.Key(), err)
	}

	tx.Put(podPrefix+p.Key(), row)
	return nil
}

// createTx does nothing if the claim exists.
func (t *Claims) createTx(tx *raftstore.Tx, c Claim) error {
	if _, err := tx.Get(claimPrefix + c.Key()); err == nil {
		return nil
	}
	return t.PutTx(tx, c.Key(), c)
}

// ChangePodByManifest is [ChangeByManifest] for a pod, as mutating admission needs. The function applies the difference
// between the manifests of two v1 Pods to p, and returns the changed pod. All other fields of p stay, including those
// that a manifest cannot express. The errors are the errors of [PodFromManifest].
//
// The API server's admission calls this function. Use [PodFromManifest] to read a pod.
func ChangePodByManifest(p Pod, before, after json.RawMessage) (Pod, error) {
	var sides [2]Pod
	for i, data := range []json.RawMessage{before, after} {
		var err error
		sides[i], _, err = Runtime{Containers: true}.ReadPod(data)
		if err != nil {
			return Pod{}, err
		}
	}

	var changed Pod
	merged := mergeChange(asTree(p), asTree(sides[0]), asTree(sides[1]))
	if err := json.Unmarshal(encodeTree(merged), &changed); err != nil {
		return Pod{}, fmt.Errorf("workload: changing pod %s: %w", p.Key(), err)
	}

	changed.Data = p.Data // merging may have reordered its members
	return changed, nil
}

// admissionSum returns TemplateStatus.Sum. The sum does not depend on how much of a manifest was read.
func (s *Set) admissionSum() string {
	switch {
	case !s.AdmitPods:
		return ""
	case s.Manifest != nil:
		return shortHash(s.Manifest, 40)
	}
	return shortHash(encodeTree(s.Pod), 40)
}

// mayAddWaitingPod bounds what refused pods cost, however many the set wants. Each template has a bound of its own, or
// the refused pods of a bad template would hold up the template that mends it.
func (r *plan) mayAddWaitingPod(hash string) bool {
	waiting := r.newlyWaiting[hash]
	if pods := r.pods.templates[hash]; pods != nil {
		waiting += pods.waiting.Len()
	}
	if waiting >= min(cmp.Or(max(r.in.Limit, 0), maxPodsPerWrite), maxPodsPerWrite) {
		return false
	}

	if r.newlyWaiting == nil {
		r.newlyWaiting = map[string]int{}
	}
	r.newlyWaiting[hash]++
	return true
}

// dropUnwantedWaitingPods deletes the waiting pods that the set would not create any more. In Kubernetes such pods do
// not exist, so not even the strategy OnDelete keeps them.
func (r *plan) dropUnwantedWaitingPods() {
	if r.pods.counts.Waiting == 0 {
		return
	}

	for _, hash := range r.pods.listTemplates() {
		r.pods.templates[hash].waiting.Scan(func(number int) bool {
			return r.wouldCreate(hash, number) || r.deletePod(r.pods.byNumber[number])
		})
	}
}

func (r *plan) wouldCreate(hash string, number int) bool {
	switch kind := r.status.Kind; {
	case r.status.Retirement != "":
		return r.status.Adopter != "" // the pod goes to that Deployment
	case kind == StatefulSet:
		first := r.set.FirstOrdinal
		isWanted := first <= number && number < first+r.status.Replicas && hash == r.templateOfOrdinal(number)
		return isWanted && (r.set.Unordered || number <= r.pods.available.firstMissing(first))
	case kind == Deployment && !r.set.isReplicaSet():
		return true // each template has its own number of replicas
	}

	return hash == r.hash
}

// describeAdmission gives the status the reason of one refused pod, of the current template if there is one.
func (r *plan) describeAdmission() {
	s := r.status
	if s.Waiting == 0 {
		return
	}

	for _, hash := range append([]string{r.hash}, r.pods.listTemplates()...) {
		if pods := r.pods.templates[hash]; pods != nil && pods.refused.Len() > 0 {
			s.Refusal = r.pods.byNumber[pods.refused.memberAt(0)].Status.Message
			return
		}
	}

	s.addMessage(pluralize(s.Waiting, "pod") + " still to be admitted")
}

// planWaitingJob keeps a job paused, so its deadline counts from its admission.
func (r *plan) planWaitingJob() {
	s := r.status
	s.State = Paused
	s.Refusal = shortenRefusal(r.set.Annotations[AnnotationAwaitsAdmission])
	s.Message = cmp.Or(s.Refusal, "it waits for admission")
}

// isOfWaitingJob reports whether planWaitingJob has made the status. Any other plan lists a template.
func (s *Status) isOfWaitingJob() bool {
	return s.Kind == Job && s.State == Paused && len(s.Templates) == 0
}
