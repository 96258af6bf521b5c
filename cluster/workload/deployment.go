package workload

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// A Deployment is planned in two steps, as in Kubernetes: first how many pods each template is to have, and then which
// pods to create and delete for that.

func (r *plan) planDeployment() {
	s, before := r.status, r.in.Status
	s.Replicas = r.wantedReplicas()
	r.adoptUnlistedTemplates()
	if !r.set.Paused || slices.ContainsFunc(s.Templates, func(t TemplateStatus) bool { return t.Hash == r.hash }) {
		r.promoteTemplate()
	}

	surge, unavailable := r.rolloutLimits()
	switch {
	case r.set.isReplicaSet():
		r.shareReplicas()
	case r.set.Paused, r.isScaled():
		r.scaleTemplates(surge)
	}

	for i := range s.Templates {
		if s.Templates[i].Deleted {
			s.Templates[i].Replicas = 0
		}
	}

	s.Memory.Ceiling = s.Replicas + surge
	r.removeDiscardedPods()
	r.replaceLeavingPods(surge)

	for _, t := range s.Templates {
		r.deleteSurplusPods(t)
	}

	switch {
	case r.set.Paused, r.set.isReplicaSet():
	case r.set.Strategy == Recreate:
		r.recreateTemplates()
	default:
		r.rollTemplates(surge, unavailable)
	}

	r.createMissingPods()
	r.judgeRollout(before)
}

// adoptUnlistedTemplates lists the templates of pods that the status does not know, so that a lost status strands no
// pod.
func (r *plan) adoptUnlistedTemplates() {
	for _, hash := range r.pods.listTemplates() {
		if !slices.ContainsFunc(r.status.Templates, func(t TemplateStatus) bool { return t.Hash == hash }) {
			active, _ := r.pods.countTemplate(hash)
			r.status.Templates = slices.Insert(r.status.Templates, 0, TemplateStatus{Hash: hash, Replicas: active})
		}
	}
}

func (r *plan) rolloutLimits() (surge, unavailable int) {
	replicas := r.status.Replicas
	maxSurge := r.set.MaxSurge
	maxUnavailable := r.set.MaxUnavailable
	if r.set.Strategy == Recreate {
		return 0, 0
	}
	if maxSurge == 0 && maxUnavailable == 0 {
		maxSurge, maxUnavailable = Percent(25), Percent(25)
	}

	if !r.set.Pod.AtMostOne {
		surge = min(maxSurge.resolve(replicas, true), r.roomBeyond(replicas))
	}

	unavailable = maxUnavailable.resolve(replicas, false)
	if surge == 0 && unavailable == 0 {
		unavailable = 1
	}

	return surge, min(unavailable, replicas)
}

// scaleTemplates follows a change of the replicas. During a rollout all templates grow or shrink in proportion, so that
// scaling does not hasten a rollout that may be bad.
func (r *plan) scaleTemplates(surge int) {
	all := listByAge(r.status.Templates)
	replicas := r.status.Replicas
	if len(all) == 0 {
		return
	}

	current := all[len(all)-1] // in a pause, the set's own template may not be among them
	if hasNewestTemplate(*r.status, r.hash) {
		current = &r.status.Templates[len(all)-1]
	}

	used := slices.DeleteFunc(all, func(t *TemplateStatus) bool { return t.Replicas == 0 })
	_, available := r.pods.countTemplate(current.Hash)
	switch {
	case len(used) == 0:
		current.Replicas = replicas
	case len(used) == 1:
		used[0].Replicas = replicas
	case current.Hash == r.hash && current.Replicas == replicas && available == replicas &&
		r.in.Status.Replicas == replicas:
		for _, t := range used {
			if t != current {
				t.Replicas = 0
			}
		}
	case r.set.Strategy != Recreate:
		r.scaleInProportion(used, surge)
	}
}

func (t *TemplateStatus) firstNumber() int { return cmp.Or(t.First, t.Number) }

// listByAge orders templates by when they first appeared. A rollback does not make a template young again.
func listByAge(templates []TemplateStatus) (all []*TemplateStatus) {
	for i := range templates {
		all = append(all, &templates[i])
	}
	slices.SortStableFunc(all, func(a, b *TemplateStatus) int { return a.firstNumber() - b.firstNumber() })
	return all
}

func (r *plan) scaleInProportion(used []*TemplateStatus, surge int) {
	ceiling := 0
	total := r.sumTemplateReplicas()
	if r.status.Replicas > 0 {
		ceiling = r.status.Replicas + surge
	}

	left := ceiling - total
	previous := cmp.Or(r.status.Memory.Ceiling, total)
	growing := left > 0
	if growing {
		slices.Reverse(used) // among equally large ones the newest grows first, and the oldest shrinks first
	}

	slices.SortStableFunc(used, func(a, b *TemplateStatus) int { return b.Replicas - a.Replicas })
	for _, t := range used {
		share := int(math.Round(float64(t.Replicas)*float64(ceiling)/float64(previous))) - t.Replicas
		switch {
		case left == 0:
			share = 0
		case growing:
			share = min(share, left)
		default:
			share = max(share, left)
		}

		t.Replicas += share
		left -= share
	}

	used[0].Replicas = max(used[0].Replicas+left, 0)
}

func (r *plan) sumTemplateReplicas() (total int) {
	for _, t := range r.status.Templates {
		total += t.Replicas
	}
	return total
}

// recreateTemplates gives all replicas to the new template. Its pods wait until the old ones have stopped.
func (r *plan) recreateTemplates() {
	for i := range r.status.Templates {
		t := &r.status.Templates[i]
		t.Replicas = 0
		if t.Hash == r.hash {
			t.Replicas = r.status.Replicas
		}
		r.deleteSurplusPods(*t)
	}
}

// rollTemplates shrinks the old templates as far as availability allows, and grows the new one into the room.
func (r *plan) rollTemplates(surge, unavailable int) {
	all, replicas := r.status.Templates, r.status.Replicas
	old := listByAge(all[:len(all)-1])
	newest := &all[len(all)-1]
	grow := func() {
		newest.Replicas = min(newest.Replicas+max(replicas+surge-r.sumTemplateReplicas(), 0), replicas)
	}

	r.rollPastTakenPods(old)
	grow()
	r.deleteSurplusPods(*newest)

	floor := replicas - unavailable
	// New pods that are not available yet may never be, so they give no room to remove old ones, not even unavailable
	// ones.
	if room := r.sumTemplateReplicas() - floor - (newest.Replicas - r.countAvailable(*newest)); room > 0 {
		spare := r.countAvailable(*newest) - floor
		for _, t := range old { // those that do not serve go before the young ones of any template
			room -= r.shrinkTemplate(t, min(room, t.Replicas-r.countReady(*t)))
		}

		for _, t := range old {
			spare += r.countAvailable(*t)
			room -= r.shrinkTemplate(t, min(room, t.Replicas-r.countAvailable(*t)))
		}

		for _, t := range old {
			spare -= r.shrinkTemplate(t, min(spare, t.Replicas))
		}
	}

	grow()
}

// countAvailable returns how many of the pods that a template keeps are available.
func (r *plan) countAvailable(t TemplateStatus) int {
	_, available := r.pods.countTemplate(t.Hash)
	return min(available, t.Replicas)
}

// countReady is countAvailable for the pods that are ready.
func (r *plan) countReady(t TemplateStatus) int {
	if pods := r.pods.templates[t.Hash]; pods != nil {
		return min(pods.ready, t.Replicas)
	}
	return 0
}

// shrinkTemplate takes up to n pods from a template, as far as the budgets allow, and returns how many.
func (r *plan) shrinkTemplate(t *TemplateStatus, n int) int {
	if n <= 0 {
		return 0
	}

	active, _ := r.pods.countTemplate(t.Hash)
	taken := min(n, max(t.Replicas-active, 0)) // pods that are wanted but do not exist cost nothing
	if pods := r.pods.templates[t.Hash]; pods != nil && taken < n {
		pods.byValue.Scan(func(p *indexedPod) bool {
			if r.deleted[p] {
				return true
			}
			if !r.replacePod(p) {
				return false
			}
			taken++
			return taken < n
		})
	}

	t.Replicas -= taken
	return taken
}

// deleteSurplusPods deletes the pods that a template has beyond its replicas. This is scaling, which budgets do not
// limit.
func (r *plan) deleteSurplusPods(t TemplateStatus) {
	pods := r.pods.templates[t.Hash]
	if pods == nil {
		return
	}

	surplus := pods.byValue.Len() - t.Replicas - r.successorsOf(t)
	for p := range r.deleted {
		if p.Origin.Template == t.Hash && p.isActive() {
			surplus--
		}
	}

	if surplus <= 0 {
		return
	}

	pods.byValue.Scan(func(p *indexedPod) bool {
		isRanked := p.available || pods.priced > 0 && p.isHealthy() // by deleteCrowdedPods
		if isRanked && t.Replicas > 0 || r.room == 0 {
			return false
		}
		if !r.deleted[p] && r.deletePod(p) {
			surplus--
		}
		return surplus > 0
	})

	if surplus > 0 && r.room > 0 {
		r.deleteCrowdedPods(pods, surplus)
	}
}

type crowdedPod struct {
	*indexedPod
	neighbours int // on its node, that are worth more
}

// deleteCrowdedPods deletes the n cheapest pods. Among equals it takes from the nodes that have the most, so that the
// rest stay spread out.
func (r *plan) deleteCrowdedPods(pods *templatePods, n int) {
	var candidates []crowdedPod
	onNode := map[string]int{}
	pods.byValue.Reverse(func(p *indexedPod) bool {
		if !r.deleted[p] {
			candidates = append(candidates, crowdedPod{p, onNode[p.Status.Node]})
			onNode[p.Status.Node]++
		}
		return true
	})

	slices.SortStableFunc(candidates, func(a, b crowdedPod) int {
		return cmp.Or(compareByCost(b.indexedPod, a.indexedPod), a.neighbours-b.neighbours)
	})

	for _, c := range slices.Backward(candidates[len(candidates)-n:]) {
		r.deletePod(c.indexedPod)
	}
}

func (r *plan) createMissingPods() {
	allowed := r.roomBeyond(r.status.Active)
	if r.set.Pod.AtMostOne {
		allowed = r.status.Replicas - r.status.Active - r.status.Stopping
	}

	for _, t := range slices.Backward(r.status.Templates) {
		active, _ := r.pods.countTemplate(t.Hash)
		if r.set.Strategy == Recreate && (active < r.status.Active || r.pods.stopping[t.Hash] < r.status.Stopping) {
			continue
		}
		if t.Hash == r.hash {
			active += r.delayed
		}

		for ; active < t.Replicas+r.successorsOf(t) && allowed > 0 && r.createPod(t.Hash) != nil; active++ {
			allowed--
		}
	}
}

// judgeRollout sets the state.
func (r *plan) judgeRollout(before Status) {
	s := r.status
	if r.set.Paused {
		s.State = Paused
		if before.State != Stalled && before.State != Paused { // a pause does not undo a stall
			s.Progressed = time.Time{}
		}
		return
	}

	isUpdated := s.Updated == s.Replicas || r.set.isReplicaSet()
	if isUpdated && s.Active == s.Replicas && s.Available == s.Replicas && !r.changesPods() {
		s.State = Complete
	}

	r.watchProgress()
}
