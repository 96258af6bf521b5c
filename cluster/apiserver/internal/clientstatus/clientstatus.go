// Package clientstatus shows a status that a client has written over the status that the cluster derives from its rows.
//
// Kubernetes stores whatever a client writes to a status, until the object's controller writes the status again. The
// views have no stored status, so they all follow this rule:
//
//   - A view keeps the client's status in the object's side row, with a mark of the cluster's status at that time.
//   - While the mark is current, the view shows the client's status and nothing else.
//   - After that, the view shows the cluster's status, and the client's conditions of the types that the cluster does
//     not own.
//
// Each view has its own kind of mark, which is part of the stored format.
package clientstatus

import "slices"

// Rule describes the status S of a kind, whose conditions have the type C.
type Rule[S, C any] struct {
	Conditions    func(*S) []C
	SetConditions func(*S, []C)
	// Type returns the type of a condition.
	Type func(C) string
	// IsReserved reports whether only the cluster writes such a condition, even if its status now has no condition of
	// that type. Optional.
	IsReserved func(C) bool
}

// Overlay changes the cluster's status to the status that is shown. written is the client's status, or nil. isCurrent
// reports whether the cluster's status still has the mark that it had when the client wrote.
func (r Rule[S, C]) Overlay(cluster, written *S, isCurrent bool) {
	if written == nil {
		return
	}
	if isCurrent {
		*cluster = *written
		return
	}

	shown := r.Conditions(cluster)
	own := len(shown)
	for _, c := range r.Conditions(written) {
		hasSameType := func(other C) bool { return r.Type(other) == r.Type(c) }
		isReserved := r.IsReserved != nil && r.IsReserved(c)
		if !isReserved && !slices.ContainsFunc(shown[:own], hasSameType) {
			shown = append(shown, c)
		}
	}

	if len(shown) > own {
		r.SetConditions(cluster, shown)
	}
}

// Untyped returns the rule for a status that is decoded JSON. reserved are the types of condition that only the cluster
// writes.
func Untyped(reserved ...string) Rule[map[string]any, any] {
	return Rule[map[string]any, any]{
		Conditions: func(status *map[string]any) []any {
			conditions, _ := (*status)["conditions"].([]any)
			return conditions
		},
		SetConditions: func(status *map[string]any, conditions []any) {
			if *status == nil {
				*status = map[string]any{}
			}
			(*status)["conditions"] = conditions
		},
		Type:       typeOf,
		IsReserved: func(condition any) bool { return slices.Contains(reserved, typeOf(condition)) },
	}
}

func typeOf(condition any) string {
	members, _ := condition.(map[string]any)
	name, _ := members["type"].(string)
	return name
}
