package engine

import "math"

// namespaceQuota holds the quotas of one namespace and its current usage.
type namespaceQuota struct {
	limits   map[string]map[string]int64 // by quota name and resource name
	used     quotaUsage                  // by bound pods
	reserved map[int32]*quotaUsage       // by nominated pods, by their priority
}

// quotaUsage is the sum of the requests of some pods.
type quotaUsage struct {
	pods    int64
	amounts map[int]int64 // by resource ID
	shares  map[int]int64 // by resource ID, in thousandths; the sum is rounded up to whole devices
}

func newQuotaUsage() quotaUsage { return quotaUsage{amounts: map[int]int64{}, shares: map[int]int64{}} }

func (u *quotaUsage) account(sp *Spec, delta int64) {
	u.pods += delta
	for _, d := range sp.Requests {
		u.amounts[d.Resource] += delta * d.Amount
	}
	if sp.Share.Milli > 0 {
		u.shares[int(sp.Share.Resource)] += delta * int64(sp.Share.Milli)
	}
}

// SetQuota sets a quota's hard limits, or deletes the quota if hard is nil. It returns the old limits.
func (e *Engine) SetQuota(namespace, name string, hard map[string]int64) (old map[string]int64) {
	a := e.quotas[namespace]
	if a == nil {
		if hard == nil {
			return nil
		}
		a = e.startQuota(namespace)
	}

	old = a.limits[name]
	a.limits[name] = hard
	if hard == nil {
		delete(a.limits, name)
	}
	if len(a.limits) == 0 {
		delete(e.quotas, namespace)
		delete(e.reservingQuotas, namespace)
	}

	e.Events.ClusterChanged = true
	return old
}

// startQuota counts the pods of a namespace that gets its first quota.
func (e *Engine) startQuota(namespace string) *namespaceQuota {
	a := &namespaceQuota{map[string]map[string]int64{}, newQuotaUsage(), map[int32]*quotaUsage{}}
	e.quotas[namespace] = a

	for _, n := range e.nodes {
		for _, p := range n.Pods {
			if p.Labels.Namespace == namespace {
				e.accountQuota(p.Template, 1)
			}
		}
	}
	for p := range e.NominatedPods {
		if p.Labels.Namespace == namespace {
			e.reserveQuota(p.Template, 1)
		}
	}

	return a
}

// Quota returns a quota's hard limits, or nil.
func (e *Engine) Quota(namespace, name string) map[string]int64 {
	if a := e.quotas[namespace]; a != nil {
		return a.limits[name]
	}
	return nil
}

// accountQuota charges a pod's requests to its namespace.
func (e *Engine) accountQuota(tmpl Template, delta int64) {
	if a := e.quotas[tmpl.Labels.Namespace]; a != nil {
		a.used.account(tmpl.Spec, delta)
		e.Events.ClusterChanged = e.Events.ClusterChanged || delta < 0
	}
}

// reserveQuota is accountQuota for a nominated pod.
func (e *Engine) reserveQuota(tmpl Template, delta int64) {
	namespace, priority := tmpl.Labels.Namespace, tmpl.Spec.Priority
	a := e.quotas[namespace]
	if a == nil {
		return
	}

	if a.reserved[priority] == nil {
		a.reserved[priority] = new(newQuotaUsage())
	}
	a.reserved[priority].account(tmpl.Spec, delta)
	e.Events.ClusterChanged = e.Events.ClusterChanged || delta < 0
	if a.reserved[priority].pods == 0 {
		delete(a.reserved, priority)
	}

	e.reservingQuotas[namespace] = a
	if len(a.reserved) == 0 {
		delete(e.reservingQuotas, namespace)
	}
}

// total returns how much of a resource the bound pods request, together with one more pod of a spec, which may be nil,
// and the nominated pods of a priority or above.
func (a *namespaceQuota) total(resource int, more *Spec, from int64) int64 {
	amount, milli := a.used.amounts[resource], a.used.shares[resource]
	for priority, u := range a.reserved {
		if int64(priority) >= from {
			amount, milli = amount+u.amounts[resource], milli+u.shares[resource]
		}
	}

	if more != nil {
		amount += more.RequestFor(resource)
		if int(more.Share.Resource) == resource {
			milli += int64(more.Share.Milli)
		}
	}

	return amount + (milli+WholeDevice-1)/WholeDevice
}

// ExceededQuota returns a resource whose quota one more pod of the template would exceed, or "". The nominated pods of
// the same or a higher priority count, or else each would pass alone and preempt for nothing.
func (e *Engine) ExceededQuota(tmpl Template) string {
	return e.findExcess(tmpl, tmpl.Spec, int64(tmpl.Spec.Priority))
}

// ExceededQuotaFor is ExceededQuota for one specific pod, whose own nomination does not count twice.
func (e *Engine) ExceededQuotaFor(p *Pod) string {
	if _, isNominated := e.NominatedPods[p]; isNominated {
		return e.findExcess(p.Template, nil, int64(p.Spec.Priority))
	}
	return e.ExceededQuota(p.Template)
}

// findExcess returns a resource that the template requests, and whose total is above a limit.
func (e *Engine) findExcess(tmpl Template, more *Spec, from int64) string {
	a := e.quotas[tmpl.Labels.Namespace]
	if a == nil {
		return ""
	}

	exceeds := func(hard map[string]int64, resource int) bool {
		limit, limited := hard[e.resourceNames[resource]]
		return limited && a.total(resource, more, from) > limit
	}

	sh := tmpl.Spec.Share
	for _, name := range sortedNames(a.limits) {
		for _, d := range tmpl.Spec.Requests {
			if exceeds(a.limits[name], d.Resource) {
				return e.resourceNames[d.Resource]
			}
		}
		if sh.Milli > 0 && exceeds(a.limits[name], int(sh.Resource)) {
			return e.resourceNames[sh.Resource]
		}
	}

	return ""
}

// FindQuotaHolder returns a nominated pod that counts against the quotas of p, if p would pass those without any
// nominations. Otherwise it returns nil.
func (e *Engine) FindQuotaHolder(p *Pod) (holder *Pod) {
	if e.reservingQuotas[p.Labels.Namespace] == nil || e.findExcess(p.Template, p.Spec, math.MaxInt64) != "" {
		return nil
	}

	for o := range e.NominatedPods {
		// Priorities count as in ExceededQuota. The lowest name keeps the diagnosis deterministic.
		counts := o != p && o.Labels.Namespace == p.Labels.Namespace && o.Spec.Priority >= p.Spec.Priority
		if counts && (holder == nil || o.Name < holder.Name) {
			holder = o
		}
	}
	return holder
}

// NomineesOverQuota returns the nominated pods of the namespaces whose quotas cannot take all of those pods.
func (e *Engine) NomineesOverQuota() (pods []*Pod) {
	for namespace, a := range e.reservingQuotas {
		if !e.isOverbooked(a) {
			continue
		}
		for p := range e.NominatedPods {
			if p.Labels.Namespace == namespace {
				pods = append(pods, p)
			}
		}
	}
	return pods
}

func (e *Engine) isOverbooked(a *namespaceQuota) bool {
	for _, hard := range a.limits {
		for name, limit := range hard {
			resource, isKnown := e.resourceIDs[name]
			all, bound := a.total(resource, nil, math.MinInt64), a.total(resource, nil, math.MaxInt64)
			if isKnown && all > limit && all > bound {
				return true
			}
		}
	}
	return false
}
