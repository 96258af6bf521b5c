package engine

// namespaceQuota holds the quotas of one namespace and its current usage.
type namespaceQuota struct {
	limits     map[string]map[string]int64 // by quota name and resource name
	used       map[int]int64               // by resource ID
	usedShares map[int]int64               // by resource ID, in thousandths; the sum is rounded up to whole devices
}

// SetQuota sets a quota's hard limits, or deletes the quota if hard is nil. It returns the old limits.
func (e *Engine) SetQuota(namespace, name string, hard map[string]int64) (old map[string]int64) {
	a := e.quotas[namespace]
	if a == nil {
		if hard == nil {
			return nil
		}

		a = &namespaceQuota{map[string]map[string]int64{}, map[int]int64{}, map[int]int64{}}
		e.quotas[namespace] = a
		for _, n := range e.nodes {
			for _, p := range n.Pods {
				if p.Labels.Namespace == namespace {
					e.accountQuota(p.Template, 1)
				}
			}
		}
	}

	old = a.limits[name]
	a.limits[name] = hard
	if hard == nil {
		delete(a.limits, name)
	}
	if len(a.limits) == 0 {
		delete(e.quotas, namespace)
	}

	e.Events.ClusterChanged = true
	return old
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
	a := e.quotas[tmpl.Labels.Namespace]
	if a == nil {
		return
	}

	for _, d := range tmpl.Spec.Requests {
		a.used[d.Resource] += delta * d.Amount
	}

	if sh := tmpl.Spec.Share; sh.Milli > 0 {
		a.usedShares[int(sh.Resource)] += delta * int64(sh.Milli)
	}

	e.Events.ClusterChanged = e.Events.ClusterChanged || delta < 0
}

// ExceededQuota returns a resource whose quota one more pod of the template would exceed, or "".
func (e *Engine) ExceededQuota(tmpl Template) string {
	a := e.quotas[tmpl.Labels.Namespace]
	if a == nil {
		return ""
	}

	sh := tmpl.Spec.Share
	exceeds := func(hard map[string]int64, resource int) bool {
		milli := a.usedShares[resource]
		if resource == int(sh.Resource) {
			milli += int64(sh.Milli)
		}
		limit, limited := hard[e.resourceNames[resource]]
		return limited && a.used[resource]+tmpl.Spec.RequestFor(resource)+(milli+WholeDevice-1)/WholeDevice > limit
	}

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
