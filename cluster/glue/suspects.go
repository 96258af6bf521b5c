package glue

import (
	"context"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/service"
)

// AvoidSuspects steers this machine's traffic away from the pods of each member that is not Alive, until ctx ends. Run
// it on each machine, with the tracker that its proxy, gateway and DNS zone follow. The pods' Node must be their
// member's name. AvoidSuspects needs no quorum, and evicts nothing; [service.Tracker.SetSuspects] says what a service
// keeps if gossip is wrong. When AvoidSuspects returns, the tracker suspects no node.
//
// Errors: nil once ctx has ended; that of Members.Watch if the member stops; a *clusterparts.FieldError for a nil
// argument.
func AvoidSuspects(ctx context.Context, endpoints *service.Tracker, members *membership.Members) error {
	errs := validation.FieldErrors{Object: "glue.AvoidSuspects"}
	if endpoints == nil {
		errs.Add("endpoints", "is required")
	}
	if members == nil {
		errs.Add("members", "is required")
	}
	if err := errs.Err(); err != nil {
		return err
	}

	defer endpoints.SetSuspects(nil)

	self := members.Self().Name
	suspects := map[string]bool{}
	for ev, err := range members.Watch(ctx) {
		if ctx.Err() != nil {
			break
		} else if err != nil {
			return err
		}

		isSuspect := ev.Op == clusterparts.Put && ev.Key != self && ev.Value.State != membership.Alive
		if isSuspect == suspects[ev.Key] {
			continue
		}

		if isSuspect {
			suspects[ev.Key] = true
		} else {
			delete(suspects, ev.Key)
		}
		endpoints.SetSuspects(slices.Collect(maps.Keys(suspects)))
	}

	return nil
}
