package autoscaling

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	reasonNoUpdate   = "FailedUpdateScale"
	reasonNoSelector = "InvalidSelector"
)

// scaleTarget evaluates an autoscaler whose target is no set, and stores its memory and its report.
func (w *worker) scaleTarget(ctx context.Context) error {
	if err := w.Registry.Sync(ctx); err != nil { // so a former leader that is cut off scales nothing
		return err
	}

	var kept keys.Fetched
	var earlier keys.Report
	storedKept := w.readRow(ctx, w.fetchedKey(), &kept)
	storedReport := w.readRow(ctx, w.reportKey(), &earlier)

	now := time.Now().UTC()
	if earlier.Created != w.row.Create { // both rows are of an earlier autoscaler with this name
		kept, earlier = keys.Fetched{}, keys.Report{Created: w.row.Create, Started: now, Changed: now}
	}

	report := earlier
	report.Puts = w.row.Version
	report.Unable, report.Inactive, report.Reason = "", "", ""
	report.Metrics, report.Failures, report.Decision = nil, nil, nil
	if err := w.evaluate(ctx, &kept, &report); err != nil {
		return err
	}

	report.NoteTransitions(earlier, now)
	isChanged := !bytes.Equal(storedReport, kube.Encode(report))
	if !isChanged && bytes.Equal(storedKept, kube.Encode(kept)) { // as while the target is missing or switched off
		return nil
	}

	report.Written = now
	return w.update(ctx, func(tx *raftstore.Tx) {
		tx.Put(w.fetchedKey(), kube.Encode(kept))
		if isChanged {
			tx.Put(w.reportKey(), kube.Encode(report))
		}
	})
}

// evaluate puts the faults of the target and of the metrics into the report. Its errors are the server's own.
func (w *worker) evaluate(ctx context.Context, kept *keys.Fetched, report *keys.Report) error {
	target, err := w.api.readScale(ctx, w.name.Namespace, w.spec.ScaleTargetRef)
	if err != nil {
		report.Unable = fmt.Sprintf("%.500v", err)
		return ctx.Err()
	}

	current := int(target.Spec.Replicas)
	report.Current, report.Wanted = current, current
	selector, err := parseSelector(target.Status.Selector)

	switch {
	case w.hasRival:
		report.Inactive, report.Reason = keys.MessageAmbiguous, keys.ReasonAmbiguous
	case current == 0 && w.autoscale.Min > 0:
		report.Inactive, report.Reason = keys.MessageDisabled, keys.ReasonDisabled
	case err != nil:
		report.Inactive, report.Reason = fmt.Sprintf("%.500v", err), reasonNoSelector
	default:
		return w.decideAndScale(ctx, target, selector, kept, report)
	}

	*kept = keys.Fetched{} // so a whole window has to agree once it scales again
	return nil
}

// parseSelector refuses the empty selector, which would match all pods of the namespace.
func parseSelector(text string) (labels.Selector, error) {
	selector, err := labels.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("the selector of the target's scale is invalid: %w", err)
	}
	if selector.Empty() {
		return nil, errNoSelector
	}
	return selector, nil
}

func (w *worker) decideAndScale(
	ctx context.Context, target *scale, selector labels.Selector, kept *keys.Fetched, report *keys.Report,
) error {
	in := workload.ScalingInput{Replicas: int(target.Spec.Replicas), Memory: w.recall(*kept, target)}
	if err := w.observePods(ctx, selector, &in); err != nil {
		return err
	}

	fetched := w.fetchMetrics(ctx, func() (string, error) { return selector.String(), nil })
	for _, m := range fetched {
		in.Readings = append(in.Readings, workload.Readings{Set: m.Total, Pods: m.Pods})
	}

	in.Now = time.Now().UTC()
	replicas, memory, err := w.autoscale.Decide(in)
	if err != nil { // the target has a number that no set may have
		report.Unable = err.Error()
		return nil //nolint:nilerr // the report has it
	}

	report.Wanted = replicas
	w.describeDecision(memory, fetched, in.Pods, report)
	if replicas != in.Replicas {
		if err := w.api.writeScale(ctx, target, replicas); err != nil {
			report.Unable, report.Reason = fmt.Sprintf("%.500v", err), reasonNoUpdate
			return ctx.Err()
		}
		report.Scaled = in.Now
	}

	*kept = keys.Fetched{Memory: kube.Encode(memory), Target: string(target.UID)}
	return nil
}

// recall returns a memory whose next evaluation is due, since the worker keeps the period itself.
func (w *worker) recall(kept keys.Fetched, target *scale) (m workload.Memory) {
	if kept.Target != string(target.UID) || json.Unmarshal(kept.Memory, &m) != nil {
		return workload.Memory{}
	}

	if due := time.Now().UTC().Add(-period); m.Evaluated.After(due) {
		m.Evaluated = due
	}

	return m
}

// observePods reads no more than the metrics need, since a namespace may have very many pods.
func (w *worker) observePods(ctx context.Context, selector labels.Selector, in *workload.ScalingInput) error {
	if !w.needsPods() {
		return nil
	}

	var found podview.Selection
	err := w.Registry.Inspect(ctx, func(r kube.Reader) {
		found = w.Pods.Select(r, w.name.Namespace, selector, w.selection)
	})
	if err != nil {
		return fmt.Errorf("listing the pods of its target: %w", err)
	}

	w.selection, in.Pods = found, found.Pods
	isMeasured := func(t workload.Target) bool { return t.Measured || t.Utilization > 0 }
	if len(in.Pods) == 0 || !slices.ContainsFunc(w.autoscale.Targets, isMeasured) {
		return nil
	}

	in.Usage, err = w.Usage(ctx, commonPrefix(in.Pods))
	if err != nil {
		return fmt.Errorf("measuring the pods of its target: %w", err)
	}

	return nil
}

// needsPods is false if each metric is a total that is divided by the replicas, such as the length of a queue.
func (a *autoscaler) needsPods() bool {
	isOfPods := func(m autoscalingv2.MetricSpec) bool {
		return m.Type != autoscalingv2.ObjectMetricSourceType && m.Type != autoscalingv2.ExternalMetricSourceType
	}
	countsReadyPods := func(t workload.Target) bool { return t.Value > 0 }
	return len(a.spec.Metrics) == 0 || slices.ContainsFunc(a.spec.Metrics, isOfPods) ||
		slices.ContainsFunc(a.autoscale.Targets, countsReadyPods)
}

// commonPrefix returns what the keys of all pods begin with. There is at least one pod.
func commonPrefix(pods []*workload.Pod) string {
	prefix := pods[0].Key()
	for _, p := range pods {
		for !strings.HasPrefix(p.Key(), prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}

	return prefix
}

func (w *worker) describeDecision(
	m workload.Memory, fetched []keys.FetchedMetric, pods []*workload.Pod, r *keys.Report,
) {
	targets := w.autoscale.Targets
	r.Decision = (*keys.Decision)(m.Decision)
	r.Metrics, r.Failures = make([]*keys.Metric, len(targets)), make([]string, len(targets))
	for i, met := range m.Current {
		r.Metrics[m.Decision.Read[i]] = &keys.Metric{Value: met.Value, PerPod: met.PerPod, Utilization: met.Utilization}
	}

	for i, t := range targets {
		switch {
		case r.Metrics[i] != nil:
			continue
		case i < len(fetched) && fetched[i].Failure != "":
			r.Failures[i] = fetched[i].Failure
		case t.Utilization > 0 && slices.ContainsFunc(pods, func(p *workload.Pod) bool { return !hasRequest(p, t) }):
			r.Failures[i] = keys.MessageNoRequest + t.Metric
		default:
			r.Failures[i] = keys.MessageNoUsage
		}

		r.Inactive = cmp.Or(r.Inactive, "there is no reading of "+t.Metric)
	}
}

func hasRequest(p *workload.Pod, t workload.Target) bool {
	if t.Container == "" {
		return p.Requests[t.Metric] > 0
	}
	c, _ := p.FindContainer(t.Container)
	return c.Requests[t.Metric] > 0
}
