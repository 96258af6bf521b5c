package loop

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Config says what a loop watches and how it carries out its decisions.
type Config struct {
	// Scheduler configures the choice of nodes, and Queue the backoff between attempts.
	Scheduler scheduler.Config
	Queue     scheduler.QueueConfig

	// State lets the caller use Stats (which counts rejected values) and Explain while the loop runs. The State must be
	// new, and only this loop may change it. If State is set, Scheduler is not used. Default: a new State made from
	// Scheduler.
	State *scheduler.State

	// SchedulerNames are the values of Pod.Profile (schedulerName) that this loop binds; an empty name stands for
	// scheduler.DefaultSchedulerName. Other pods count once they are bound. Default: scheduler.DefaultSchedulerName and
	// the keys of scheduler.Config.Profiles.
	SchedulerNames []string

	// Nodes and Pods watch the cluster. Required. A pod is pending while its Node is empty. To end a doubt, the loop
	// may start Pods, Budgets or Volumes again, and relies on the new snapshot to have all that is stored.
	Nodes clusterparts.Watch[scheduler.Node]
	Pods  clusterparts.Watch[scheduler.Pod]

	// Namespaces, Budgets, Quotas and Gangs are optional watches. Budgets limit preemption and drains. Default: there
	// are no such objects.
	Namespaces clusterparts.Watch[clusterparts.Namespace]
	Budgets    clusterparts.Watch[scheduler.Budget]
	Quotas     clusterparts.Watch[scheduler.Quota]
	Gangs      clusterparts.Watch[scheduler.Gang]

	// Volumes, Claims and StorageClasses watch storage. Default: the claims of pods are ignored.
	Volumes        clusterparts.Watch[scheduler.Volume]
	Claims         clusterparts.Watch[scheduler.Claim]
	StorageClasses clusterparts.Watch[scheduler.StorageClass]

	// Provide binds claims to the chosen volumes, or provisions them, before Bind is called for the pod. A claim is
	// passed with each pod that uses it, possibly concurrently, until one call has succeeded. An error counts as for
	// Bind: unless it matches [clusterparts.ErrNotWritten], the call is repeated. Required with StorageClasses.
	Provide func(context.Context, []scheduler.VolumeChoice) error

	// Preempt lets unschedulable pods evict pods of lower priority. Preempt requires Evict or CommitEviction. Default:
	// no preemption.
	Preempt scheduler.Preemption

	// EvictIncompleteGangs evicts the remaining members of a gang that is below its minimum and cannot be completed, as
	// [scheduler.PlanOptions] describes. The field has no effect without Evict or CommitEviction. Default: only with
	// Preempt.
	EvictIncompleteGangs bool

	// Bind stores a placement, so that the Pods watch reports it. Required without CommitBindings. An error that
	// matches [clusterparts.ErrNotWritten] requeues the pod, unless an earlier call may have bound it. After any other
	// result the pod keeps its room, and Bind is repeated for the same node until the watch shows the pod bound or
	// deleted. The loop drops a placement that is outdated before the call, but the pod can change during the call.
	Bind func(context.Context, scheduler.Placement) error

	// CommitBindings replaces Bind for a store with transactions. A call gets one pod, or all members of a gang that
	// were placed together. Read each pod's row, call [Binding.Check], and write the rows in the same transaction.
	// Errors count as for Bind, so ErrNotWritten must hold for all pods of the call. Default: Bind is used.
	CommitBindings func(context.Context, []Binding) error

	// Evict deletes a pod, or unbinds it so that the Pods watch reports it as pending. Evict is called if the pod's
	// node is gone, has a taint that the pod no longer tolerates, or is needed for a preemptor. why is a human-readable
	// reason. A failed call is retried; for a preemptor's victim, only while a preemptor waits or once a member of
	// its gang has gone. The pod's budgets stay charged unless the error matches [clusterparts.ErrNotWritten]. Without
	// AwaitPods, Evict is also called for a pod whose Bind keeps failing. Default: pods are not evicted.
	Evict func(ctx context.Context, pod scheduler.PodRef, why string) error

	// CommitEviction replaces Evict, and also gets the [Reason]. If the store has transactions, call [Eviction.Check]
	// in the transaction. Default: Evict is used.
	CommitEviction func(context.Context, Eviction) error

	// LostAfter is how long a node must be missing before its pods are evicted, so that recreating a node object does
	// not cost its pods. Default 40 s, as in Kubernetes; 1 ms to 24 h, or [Never].
	LostAfter time.Duration

	// Workers is how many calls of Bind and Evict run at once. Default 16; 1 to 1,024.
	Workers int

	// Batch is how many pods are planned together. Default 256; 1 to 65,536.
	Batch int

	// ConfirmWithin is how long the Pods watch may take to report a successful call before that is repeated. A value of
	// a budget may lag as far behind an eviction that the Pods watch has reported. Default 10 s; 100 ms to 1 h.
	ConfirmWithin time.Duration

	// AwaitPods returns nil once no call that has returned can still take effect, and the Pods watch has delivered all
	// that is stored. Then the loop frees the room and the budgets of the calls that the watch has not confirmed, and
	// need not repeat a binding that is outdated. An error is retried. Default: the loop repeats calls and reads Pods.
	AwaitPods func(context.Context) error

	// Pending receives the diagnosis of each unschedulable pod. Calls come one at a time, in no particular order, on a
	// separate goroutine, so a slow callback does not delay scheduling. While the callback is busy, only the latest
	// diagnosis of each pod is retained, and none for pods that are placed or deleted. Run waits for the current call
	// before it returns. Optional.
	Pending func(pod scheduler.PodRef, why scheduler.Diagnosis)

	// Logger reports failed calls of Bind and Evict, calls that the watch does not confirm, drains that wait, rejected
	// values and ignored fields. Default: no logging.
	Logger *slog.Logger
}

// DefaultLostAfter is the default of Config.LostAfter.
const DefaultLostAfter = 40 * time.Second

// Never, as Config.LostAfter, leaves the pods of missing nodes to the caller.
const Never time.Duration = 1<<63 - 1

func (cfg *Config) canEvict() bool { return cfg.Evict != nil || cfg.CommitEviction != nil }

func (cfg *Config) evictsLostPods() bool { return cfg.canEvict() && cfg.LostAfter != Never }

// defaultAndValidate fills in the defaults and checks every field except Scheduler and Queue.
func (cfg *Config) defaultAndValidate() error {
	errs := validation.FieldErrors{Object: "loop.Config"}
	if cfg.Nodes == nil {
		errs.Add("Nodes", "required")
	}
	if cfg.Pods == nil {
		errs.Add("Pods", "required")
	}
	if cfg.Bind == nil && cfg.CommitBindings == nil {
		errs.Add("Bind", "required")
	}
	if cfg.Bind != nil && cfg.CommitBindings != nil {
		errs.Add("CommitBindings", "cannot be set together with Bind")
	}
	if cfg.Evict != nil && cfg.CommitEviction != nil {
		errs.Add("CommitEviction", "cannot be set together with Evict")
	}

	switch {
	case cfg.Preempt != "" && cfg.Preempt != scheduler.PreemptLower && cfg.Preempt != scheduler.PreemptWithinBudget:
		errs.Addf("Preempt", "%q is not Lower or WithinBudget", cfg.Preempt)
	case cfg.Preempt != "" && !cfg.canEvict():
		errs.Add("Preempt", "needs Evict")
	}

	if cfg.StorageClasses != nil && cfg.Provide == nil {
		errs.Add("Provide", "required with StorageClasses")
	}
	if cfg.LostAfter != Never {
		defaultWithin(&errs, "LostAfter", &cfg.LostAfter, DefaultLostAfter, time.Millisecond, 24*time.Hour)
	}
	defaultWithin(&errs, "Workers", &cfg.Workers, 16, 1, 1024)
	defaultWithin(&errs, "Batch", &cfg.Batch, 256, 1, 65536)
	defaultWithin(&errs, "ConfirmWithin", &cfg.ConfirmWithin, 10*time.Second, 100*time.Millisecond, time.Hour)

	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.State != nil && cfg.State.Version() > 0 {
		errs.Add("State", "not new")
	}

	return errs.Err()
}

func defaultWithin[T cmp.Ordered](errs *validation.FieldErrors, field string, value *T, byDefault, least, most T) {
	*value = cmp.Or(*value, byDefault)
	if *value < least || *value > most {
		errs.Addf(field, "%v is not between %v and %v", *value, least, most)
	}
}
