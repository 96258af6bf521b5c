package kindcheck

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// limitList is one of the lists of amounts in an item of a LimitRange.
type limitList struct {
	member, noun string
	amounts      corev1.ResourceList
}

func (l limitList) names() []corev1.ResourceName { return slices.Sorted(maps.Keys(l.amounts)) }

func checkLimitRange(o value) {
	limits := o.at("spec.limits")
	unique(limits.column("type"))
	for _, item := range limits.items() {
		o.add(checkLimit(item.path, typed[corev1.LimitRangeItem](item))...)
	}
}

func checkLimit(at *field.Path, item *corev1.LimitRangeItem) field.ErrorList {
	ascending := []limitList{
		{"min", "min", item.Min},
		{"defaultRequest", "default request", item.DefaultRequest},
		{"default", "default", item.Default},
		{"max", "max", item.Max},
	}
	ratios := limitList{member: "maxLimitRequestRatio", amounts: item.MaxLimitRequestRatio}

	errs := slices.Concat(checkLimitType(at, item), checkLimitNames(at, item.Type, ratios))
	for i, list := range ascending {
		errs = append(errs, checkLimitNames(at, item.Type, list)...)
		errs = append(errs, checkLimitsBelow(at, list, ascending[i+1:])...)
	}

	return slices.Concat(errs, checkLimitRatios(at.Child(ratios.member), item), checkWholeDefaults(at, item))
}

func checkLimitType(at *field.Path, item *corev1.LimitRangeItem) (errs field.ErrorList) {
	switch item.Type {
	case corev1.LimitTypeContainer:
	case corev1.LimitTypePod:
		const reason = "may not be specified when `type` is 'Pod'"
		if len(item.Default) > 0 {
			errs = append(errs, field.Forbidden(at.Child("default"), reason))
		}
		if len(item.DefaultRequest) > 0 {
			errs = append(errs, field.Forbidden(at.Child("defaultRequest"), reason))
		}
	case corev1.LimitTypePersistentVolumeClaim:
		_, hasMin := item.Min[corev1.ResourceStorage]
		_, hasMax := item.Max[corev1.ResourceStorage]
		if !hasMin && !hasMax {
			errs = append(errs, field.Required(at.Child("limits"),
				"either minimum or maximum storage value is required, but neither was provided"))
		}
	default:
		errs = metavalidation.ValidateLabelName(string(item.Type), at.Child("type"))
		if !strings.Contains(string(item.Type), "/") {
			errs = append(errs, field.Invalid(at.Child("type"), item.Type,
				"must be a standard limit type or fully qualified"))
		}
	}

	return errs
}

func checkLimitNames(at *field.Path, per corev1.LimitType, list limitList) (errs field.ErrorList) {
	for _, name := range list.names() {
		path := at.Child(list.member).Key(string(name))
		errs = append(errs, metavalidation.ValidateLabelName(string(name), path)...)

		isForContainers := per == corev1.LimitTypeContainer || per == corev1.LimitTypePod

		switch {
		case containerResource(string(name)) == nil:
		case isForContainers:
			errs = append(errs, field.Invalid(path, name, containerResourceRule))
		case name != corev1.ResourceStorage:
			errs = append(errs, field.Invalid(path, name, "must be a standard resource type or fully qualified"))
		}
	}

	return errs
}

const containerResourceRule = "must be a standard resource for containers"

func containerResource(name string) []string {
	isPlain := name == "cpu" || name == "memory" || name == "ephemeral-storage"
	isHugePages := strings.HasPrefix(name, corev1.ResourceHugePagesPrefix)
	return unless(isPlain || isHugePages || strings.Contains(name, "/"), containerResourceRule)
}

// isWholeResource reports whether a container gets all of a resource that its limit names, as with huge pages and GPUs.
func isWholeResource(name corev1.ResourceName) bool {
	text := string(name)
	return strings.HasPrefix(text, corev1.ResourceHugePagesPrefix) ||
		strings.Contains(text, "/") && !strings.Contains(text, corev1.ResourceDefaultNamespacePrefix)
}

func checkLimitsBelow(at *field.Path, lower limitList, higher []limitList) (errs field.ErrorList) {
	for _, name := range lower.names() {
		path := at.Child(lower.member).Key(string(name))
		amount := lower.amounts[name]
		if amount.Sign() < 0 {
			errs = append(errs, field.Invalid(path, amount.String(), "must be greater than or equal to 0"))
		}

		for _, list := range higher {
			if most, isSet := list.amounts[name]; isSet && amount.Cmp(most) > 0 {
				errs = append(errs, field.Invalid(path, amount.String(), fmt.Sprintf(
					"%s value %s is greater than %s value %s", lower.noun, amount.String(), list.noun, most.String())))
			}
		}
	}

	return errs
}

func checkLimitRatios(at *field.Path, item *corev1.LimitRangeItem) (errs field.ErrorList) {
	for _, name := range slices.Sorted(maps.Keys(item.MaxLimitRequestRatio)) {
		ratio := item.MaxLimitRequestRatio[name]
		least, hasMin := item.Min[name]
		most, hasMax := item.Max[name]
		widest := most.AsApproximateFloat64() / least.AsApproximateFloat64()

		var fault string
		switch {
		case ratio.Cmp(resource.MustParse("1")) < 0:
			fault = "less than 1"
		case hasMin && hasMax && ratio.AsApproximateFloat64() > widest*(1+1e-12): // for the errors of rounding
			fault = fmt.Sprintf("greater than max/min = %f", widest)
		default:
			continue
		}

		errs = append(errs, field.Invalid(at.Key(string(name)), ratio.String(), "ratio "+ratio.String()+" is "+fault))
	}

	return errs
}

func checkWholeDefaults(at *field.Path, item *corev1.LimitRangeItem) (errs field.ErrorList) {
	for _, name := range slices.Sorted(maps.Keys(item.DefaultRequest)) {
		request := item.DefaultRequest[name]
		if limit, isSet := item.Default[name]; isSet && isWholeResource(name) && limit.Cmp(request) != 0 {
			reason := fmt.Sprintf("default value %s must equal to defaultRequest value %s in %s",
				limit.String(), request.String(), name)
			errs = append(errs, field.Invalid(at.Child("defaultRequest").Key(string(name)), request.String(), reason))
		}
	}

	return errs
}
