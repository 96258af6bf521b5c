package limitrange

import (
	"fmt"
	"maps"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// bound is one amount in the min, max or maxLimitRequestRatio of a LimitRange.
type bound struct {
	check    func(bound, demand) error
	per      corev1.LimitType
	resource corev1.ResourceName
	amount   resource.Quantity
}

func boundsOf(item corev1.LimitRangeItem) (all []bound) {
	add := func(list corev1.ResourceList, check func(bound, demand) error) {
		for _, name := range slices.Sorted(maps.Keys(list)) {
			all = append(all, bound{check, item.Type, name, list[name]})
		}
	}

	add(item.Min, bound.checkMinimum)
	if item.Type == corev1.LimitTypePersistentVolumeClaim { // only its request counts
		add(item.Max, bound.checkLargestRequest)
	} else {
		add(item.Max, bound.checkMaximum)
		add(item.MaxLimitRequestRatio, bound.checkRatio)
	}

	return all
}

func (r limitRange) checkPod(pod *kube.Object) (faults []error) {
	if bounds := r.bounds[corev1.LimitTypeContainer]; len(bounds) > 0 {
		for _, container := range slices.Concat(containersOf(pod, "containers"), containersOf(pod, "initContainers")) {
			faults = append(faults, checkAll(bounds, demandAt(container, "resources"))...)
		}
	}

	if bounds := r.bounds[corev1.LimitTypePod]; len(bounds) > 0 {
		faults = append(faults, checkAll(bounds, demandOfPod(pod))...)
	}

	return faults
}

func (r limitRange) checkClaim(claim *kube.Object) []error {
	asked := demand{requests: demandAt(claim, "spec", "resources").requests}
	return checkAll(r.bounds[corev1.LimitTypePersistentVolumeClaim], asked)
}

func checkAll(bounds []bound, d demand) (faults []error) {
	for _, b := range bounds {
		if err := b.check(b, d); err != nil {
			faults = append(faults, err)
		}
	}
	return faults
}

// refuse has Kubernetes' words, which people search for.
func (b bound) refuse(extreme, format string, args ...any) error {
	return fmt.Errorf("%s %s usage per %s is %s%s", extreme, b.resource, b.per, b.amount.String(),
		fmt.Sprintf(format, args...))
}

func (b bound) checkMinimum(d demand) error {
	request, hasRequest := d.requests[b.resource]
	limit, hasLimit := d.limits[b.resource]
	switch {
	case !hasRequest:
		return b.refuse("minimum", ".  No request is specified")
	case request.Cmp(b.amount) < 0:
		return b.refuse("minimum", ", but request is %s", request.String())
	case hasLimit && limit.Cmp(b.amount) < 0:
		return b.refuse("minimum", ", but limit is %s", limit.String())
	}

	return nil
}

func (b bound) checkMaximum(d demand) error {
	_, hasRequest := d.requests[b.resource]
	limit, hasLimit := d.limits[b.resource]
	switch {
	case !hasLimit:
		return b.refuse("maximum", ".  No limit is specified")
	case limit.Cmp(b.amount) > 0:
		return b.refuse("maximum", ", but limit is %s", limit.String())
	case hasRequest:
		return b.checkLargestRequest(d)
	}

	return nil
}

func (b bound) checkLargestRequest(d demand) error {
	request, hasRequest := d.requests[b.resource]
	switch {
	case !hasRequest:
		return b.refuse("maximum", ".  No request is specified")
	case request.Cmp(b.amount) > 0:
		return b.refuse("maximum", ", but request is %s", request.String())
	}

	return nil
}

func (b bound) checkRatio(d demand) error {
	request, limit := thousandths(d.requests[b.resource]), thousandths(d.limits[b.resource])

	var fault string
	switch {
	case request == 0:
		fault = "no request is specified or request is 0"
	case limit == 0:
		fault = "no limit is specified or limit is 0"
	case limit*1000 > request*thousandths(b.amount):
		fault = fmt.Sprintf("provided ratio is %f", limit/request)
	default:
		return nil
	}

	return fmt.Errorf("%s max limit to request ratio per %s is %s, but %s", b.resource, b.per, b.amount.String(), fault)
}

// thousandths gives whole numbers, so that a ratio which equals its bound is not refused for an error of rounding.
func thousandths(q resource.Quantity) float64 { return math.Round(q.AsApproximateFloat64() * 1000) }
