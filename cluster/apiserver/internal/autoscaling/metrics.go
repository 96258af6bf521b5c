package autoscaling

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	apiresource "k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

const customMetrics = "custom.metrics.k8s.io"

var externalMetrics = schema.GroupVersion{Group: "external.metrics.k8s.io", Version: "v1beta1"}

// maxPodValues keeps the row of fetched metrics well within the store's limit for a value.
const maxPodValues = 5000

func isFetched(m autoscalingv2.MetricSpec) bool {
	return m.Type == autoscalingv2.PodsMetricSourceType && m.Pods != nil ||
		m.Type == autoscalingv2.ObjectMetricSourceType && m.Object != nil ||
		m.Type == autoscalingv2.ExternalMetricSourceType && m.External != nil
}

// fetchMetrics returns an element for each metric. selectPods returns the label selector of the target's pods.
func (w *worker) fetchMetrics(ctx context.Context, selectPods func() (string, error)) []keys.FetchedMetric {
	all := make([]keys.FetchedMetric, len(w.spec.Metrics))
	room := maxPodValues
	for i, m := range w.spec.Metrics {
		var err error
		switch {
		case !isFetched(m):
		case m.Type == autoscalingv2.PodsMetricSourceType:
			all[i].Pods, err = w.fetchPodsMetric(ctx, m.Pods.Metric, selectPods)
		case m.Type == autoscalingv2.ObjectMetricSourceType:
			all[i].Total, err = w.fetchObjectMetric(ctx, m.Object)
		default:
			all[i].Total, err = w.fetchExternalMetric(ctx, m.External.Metric)
		}

		if len(all[i].Pods) > room {
			err = fmt.Errorf("the metrics have more than %d values of pods", maxPodValues)
		}
		if err != nil {
			all[i] = keys.FetchedMetric{Failure: fmt.Sprintf("unable to get %s: %.500v", describeMetric(m), err)}
		}

		room -= len(all[i].Pods)
	}

	return all
}

func (w *worker) fetchPodsMetric(
	ctx context.Context, metric autoscalingv2.MetricIdentifier, selectPods func() (string, error),
) (map[string]float64, error) {
	selector, err := selectPods()
	if err != nil {
		return nil, err
	}

	values, err := w.fetchCustom(ctx, metric, url.Values{"labelSelector": {selector}}, "pods", "*")
	if err != nil {
		return nil, err
	}

	byPod := map[string]float64{}
	for _, v := range values {
		byPod[fmt.Sprintf("%.253s", v.name)] = v.number
	}

	return byPod, nil
}

// fetchObjectMetric takes any Namespace for the autoscaler's own, as Kubernetes does.
func (w *worker) fetchObjectMetric(ctx context.Context, source *autoscalingv2.ObjectMetricSource) (*float64, error) {
	ref := source.DescribedObject
	object := []string{"metrics"}
	if kind := schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind); kind.Group != "" || kind.Kind != "Namespace" {
		r, err := w.api.findResource(ctx, ref)
		if err != nil {
			return nil, err
		}
		object = []string{r.GroupResource().String(), ref.Name}
	}

	values, err := w.fetchCustom(ctx, source.Metric, url.Values{}, object...)
	if err != nil {
		return nil, err
	}
	if len(values) > 1 {
		return nil, fmt.Errorf("the custom metrics API has returned %d values for one object", len(values))
	}

	return &values[0].number, nil
}

func (w *worker) fetchCustom(
	ctx context.Context, metric autoscalingv2.MetricIdentifier, query url.Values, object ...string,
) ([]value, error) {
	version, err := w.api.findPreferredVersion(ctx, customMetrics)
	if err != nil {
		return nil, err
	}

	if err := addSelector(query, "metricLabelSelector", metric.Selector); err != nil {
		return nil, err
	}

	path := append(inprocess.Path(version, w.name.Namespace, object...), metric.Name)
	return w.fetchValues(ctx, "custom metrics API", inprocess.Call{Path: path, Query: query})
}

// fetchExternalMetric adds up all series that the selector matches.
func (w *worker) fetchExternalMetric(ctx context.Context, metric autoscalingv2.MetricIdentifier) (*float64, error) {
	call := inprocess.Call{Path: inprocess.Path(externalMetrics, w.name.Namespace, metric.Name), Query: url.Values{}}
	if err := addSelector(call.Query, "labelSelector", metric.Selector); err != nil {
		return nil, err
	}

	values, err := w.fetchValues(ctx, "external metrics API", call)
	if err != nil {
		return nil, err
	}

	sum := 0.0
	for _, v := range values {
		sum += v.number
	}

	return &sum, nil
}

func addSelector(query url.Values, name string, written *metav1.LabelSelector) error {
	selector, err := metav1.LabelSelectorAsSelector(cmp.Or(written, &metav1.LabelSelector{}))
	if err != nil {
		return fmt.Errorf("its selector is invalid: %w", err)
	}

	if !selector.Empty() {
		query.Set(name, selector.String())
	}

	return nil
}

type value struct {
	name   string // of the object, for a custom metric
	number float64
}

// fetchValues reads the members that all versions of both APIs share. It returns at least one value, since an empty
// answer must not pass for no load.
func (w *worker) fetchValues(ctx context.Context, source string, call inprocess.Call) (all []value, _ error) {
	var list struct {
		Items []struct {
			DescribedObject struct{ Name string }
			Value           *apiresource.Quantity
		}
	}
	if err := w.api.do(ctx, call, &list); err != nil {
		return nil, fmt.Errorf("unable to fetch metrics from %s: %w", source, err)
	}

	for _, item := range list.Items {
		if item.Value == nil {
			return nil, errors.New("the " + source + " has returned an item without a value")
		}

		// An adapter that converts NaN to an integer sends the most negative number.
		const limit = 1e15
		number := item.Value.AsApproximateFloat64()
		if !(math.Abs(number) < limit) {
			return nil, errors.New("the " + source + " has returned a value that is out of range")
		}

		all = append(all, value{item.DescribedObject.Name, math.Round(number*1000) / 1000})
	}

	if len(all) == 0 {
		return nil, errors.New("no metrics returned from " + source)
	}

	return all, nil
}
