package prom

import (
	"fmt"
	"reflect"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// planHistogram returns a step if the struct t is a histogram. prefix is that of the struct's fields.
func (p *planner) planHistogram(t reflect.Type, field, prefix string, labels []string) []step {
	if !isHistogram(t) {
		return nil
	}

	full := p.name + "_" + prefix + "seconds"
	d := prometheus.NewDesc(full, fmt.Sprintf("Field %s of the Stats of %s.", field, p.name), labels, nil)
	p.descs, p.names = append(p.descs, d), append(p.names, full)
	return []step{{kind: kindHistogram, desc: d}}
}

func (s *scrape) collectHistogram(st step, v reflect.Value, labels []string) {
	h, ok := readHistogram(v)
	if !ok {
		return
	}

	var total uint64
	buckets := make(map[float64]uint64, len(h.bounds))
	for i, count := range h.counts {
		total += count
		if i < len(h.bounds) {
			buckets[h.bounds[i]] = total
		}
	}

	m, err := prometheus.NewConstHistogram(st.desc, total, h.sum, buckets, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(st.desc, err)
	}

	s.ch <- m
}

// isHistogram reports whether a struct has the fields of a histogram of durations.
func isHistogram(t reflect.Type) bool {
	isListOf := func(f reflect.StructField, element reflect.Type) bool {
		return (f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.Array) && f.Type.Elem() == element
	}
	if t.NumField() != 3 {
		return false
	}

	bounds, counts, sum := t.Field(0), t.Field(1), t.Field(2)
	return bounds.Name == "Bounds" && isListOf(bounds, reflect.TypeFor[time.Duration]()) &&
		counts.Name == "Counts" && isListOf(counts, reflect.TypeFor[uint64]()) &&
		sum.Name == "Sum" && sum.Type == reflect.TypeFor[time.Duration]()
}

// histogram is in seconds. counts has one more element than bounds, and is not cumulative.
type histogram struct {
	bounds []float64
	counts []uint64
	sum    float64
}

// readHistogram returns false for a value without valid buckets, such as the zero value.
func readHistogram(v reflect.Value) (h histogram, ok bool) {
	for i, bound := range v.Field(0).Seq2() {
		seconds := time.Duration(bound.Int()).Seconds()
		if i.Int() > 0 && seconds <= h.bounds[len(h.bounds)-1] {
			return histogram{}, false
		}
		h.bounds = append(h.bounds, seconds)
	}

	for _, count := range v.Field(1).Seq2() {
		h.counts = append(h.counts, count.Uint())
	}

	h.sum = time.Duration(v.Field(2).Int()).Seconds()
	return h, len(h.counts) == len(h.bounds)+1
}
