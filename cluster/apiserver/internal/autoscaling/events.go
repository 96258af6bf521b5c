package autoscaling

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

type event struct {
	reason, message string
	isWarning       bool
}

// RecordEvents turns the changes of all autoscalers' reports into events, until ctx ends or something fails.
func (c *Controller) RecordEvents(ctx context.Context) error {
	const prefix = keys.Reports + keys.Autoscalers
	autoscalers := c.Types.Kind(autoscalingv2.GroupName, "HorizontalPodAutoscaler")
	for batch, err := range c.Store.History(ctx, raftstore.Range{Prefix: prefix}, c.Store.Revision()+1,
		raftstore.Prev()) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			var earlier, report keys.Report
			if json.Unmarshal(change.KV.Value, &report) != nil {
				continue
			}
			if change.Prev != nil {
				_ = json.Unmarshal(change.Prev.Value, &earlier) // otherwise all is new
			}
			if !hasNews(&earlier, &report) {
				continue
			}

			e, err := c.Registry.Read(ctx, autoscalers.View, kube.ParseName(strings.TrimPrefix(change.KV.Key, prefix)))
			if err != nil {
				return fmt.Errorf("reading the autoscaler of %s: %w", change.KV.Key, err)
			}
			if e == nil {
				continue
			}

			a := kube.Typed[autoscalingv2.HorizontalPodAutoscaler](e)
			for _, found := range findEvents(a.Spec, &earlier, &report) {
				c.writeEvent(ctx, a, found)
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// hasNews spares the reading of the autoscaler for most reports, in which only numbers change.
func hasNews(earlier, r *keys.Report) bool {
	return !r.Scaled.Equal(earlier.Scaled) || r.Unable != earlier.Unable || r.Reason != earlier.Reason ||
		!slices.Equal(r.Failures, earlier.Failures)
}

func findEvents(s spec, earlier, r *keys.Report) (all []event) {
	for i, failure := range r.Failures {
		if failure != "" && i < len(s.Metrics) && !slices.Contains(earlier.Failures, failure) {
			all = append(all, event{failureReason(s.Metrics[i]), failure, true})
		}
	}

	switch d := r.Decision; {
	case r.Unable != earlier.Unable && r.Reason == reasonNoUpdate && d != nil:
		all = append(all, event{"FailedRescale", describeRescale(s, d) + "; error: " + r.Unable, true})
	case r.Unable != earlier.Unable && r.Unable != "":
		all = append(all, event{reasonNoScale, r.Unable, true})
	case r.Reason != earlier.Reason && (r.Reason == reasonNoSelector || r.Reason == keys.ReasonAmbiguous):
		all = append(all, event{r.Reason, r.Inactive, true})
	}

	if d := r.Decision; !r.Scaled.Equal(earlier.Scaled) && d != nil && d.To != d.From {
		all = append(all, event{"SuccessfulRescale", describeRescale(s, d), false})
	}

	return all
}

func describeRescale(s spec, d *keys.Decision) string {
	why := "All metrics below target"
	switch {
	case d.Target < 0 && d.To < d.From:
		why = "Current number of replicas above Spec.MaxReplicas"
	case d.Target < 0:
		why = "Current number of replicas below Spec.MinReplicas"
	case d.To > d.From && d.Target < len(s.Metrics):
		why = describeMetric(s.Metrics[d.Target]) + " above target"
	}

	return fmt.Sprintf("New size: %d; reason: %s", d.To, why)
}

// writeEvent counts an event that is there already. Warnings with one reason share an event, since their messages may
// all differ. Like any event it may be lost.
func (c *Controller) writeEvent(ctx context.Context, a *autoscalingv2.HorizontalPodAutoscaler, e event) {
	identity, severity := e.reason+e.message, corev1.EventTypeNormal
	if e.isWarning {
		identity, severity = e.reason, corev1.EventTypeWarning
	}

	const component = "horizontal-pod-autoscaler"
	stem := strings.TrimRight(fmt.Sprintf("%.200s", a.Name), ".-")
	written := &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: a.Namespace,
			Name:      fmt.Sprintf("%s.%.8x", stem, sha256.Sum256([]byte(string(a.UID)+identity))),
		},
		InvolvedObject: corev1.ObjectReference{
			APIVersion: autoscalingv2.SchemeGroupVersion.String(),
			Kind:       "HorizontalPodAutoscaler",
			Namespace:  a.Namespace,
			Name:       a.Name,
			UID:        a.UID,
		},
		Type:                severity,
		Reason:              e.reason,
		Message:             fmt.Sprintf("%.1000s", e.message),
		Count:               1,
		FirstTimestamp:      metav1.Now(),
		LastTimestamp:       metav1.Now(),
		Source:              corev1.EventSource{Component: component},
		ReportingController: component,
	}

	events := c.Types.Kind("", "Event")
	_, err := c.Registry.Update(ctx, events, kube.NameOf(written), kube.Options{}, func(o *kube.Object) error {
		counted := kube.As[corev1.Event](o)
		counted.Count++
		counted.Message, counted.LastTimestamp = written.Message, written.LastTimestamp
		*o = *kube.From(counted)
		return nil
	})

	if apierrors.IsNotFound(err) {
		_, err = c.Registry.Create(ctx, events, kube.From(written))
	}

	if err != nil {
		c.Logger.Debug("an event of an autoscaler is lost", "autoscaler", kube.NameOf(a).String(), "error", err)
	}
}
