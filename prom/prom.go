package prom

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/prometheus/client_golang/prometheus"
)

// Collector returns a collector for a part's Stats. name is the prefix of the metric names ("raftstore"). stats returns
// a struct or a pointer to a struct, and is called once per scrape, from any goroutine. To tell several parts of one
// kind apart, add labels with [prometheus.WrapRegistererWith].
//
// An unusable name or type makes Register fail, with an error that says why.
func Collector[S any](name string, stats func() S) prometheus.Collector {
	c := &collector{stats: func() reflect.Value { return reflect.ValueOf(stats()) }}
	p := planner{name: name, c: c}

	t := reflect.TypeFor[S]()
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	switch {
	case !validName.MatchString(name):
		c.bad = fmt.Errorf("prom: %q is not a valid metric prefix", name)
	case stats == nil:
		c.bad = fmt.Errorf("prom: %s: stats is nil", name)
	case t.Kind() != reflect.Struct:
		c.bad = fmt.Errorf("prom: %s: stats returns %v, which is no struct", name, t)
	default:
		c.plan = p.planFields(t, "", nil, nil, 0)
		c.bad = p.checkDuplicateNames()
	}

	if len(p.infoLabels) > 0 {
		c.info = prometheus.NewDesc(name+"_info", "What "+name+" says of itself.", p.infoLabels, nil)
		p.descs = append(p.descs, c.info)
	}

	c.descs = p.descs
	return c
}

var validName = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)

type collector struct {
	stats func() reflect.Value
	plan  []step
	descs []*prometheus.Desc
	info  *prometheus.Desc
	bad   error
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	if c.bad != nil {
		ch <- prometheus.NewInvalidDesc(c.bad)
		return
	}
	for _, d := range c.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	if c.bad != nil {
		ch <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(c.bad), c.bad)
		return
	}
	s := scrape{ch: ch}
	s.collectStruct(c.plan, c.stats(), nil)
	if c.info != nil {
		ch <- prometheus.MustNewConstMetric(c.info, prometheus.GaugeValue, 1, s.info...)
	}
}

// step describes how one field is exported. For a map, inner describes its values.
type step struct {
	index int
	kind  kind
	desc  *prometheus.Desc
	typ   prometheus.ValueType
	inner []step
}

type kind int

const (
	kindNumber    kind = iota // of desc and typ
	kindLabel                 // of the info metric
	kindStruct                // a struct
	kindMap                   // a map
	kindHistogram             // of desc, from the struct that the step belongs to
)

// maxDepth bounds types that contain themselves by pointers.
const maxDepth = 6

// planner turns a struct type into steps.
type planner struct {
	name       string
	c          *collector
	descs      []*prometheus.Desc
	names      []string
	infoLabels []string
}

var positions = []string{"Revision", "Version", "Term", "Index", "Oldest", "First", "Last", "Applied", "Commit"}

// planFields plans a struct's fields under a prefix, with labels from the maps that it is in. outerTag is that of the
// field that holds the struct.
func (p *planner) planFields(t reflect.Type, prefix string, outerTag, labels []string, depth int) []step {
	var plan []step
	for f := range t.Fields() {
		tag := strings.Split(f.Tag.Get("prom"), ",")
		if !f.IsExported() || slices.Contains(tag, "-") || slices.Contains(outerTag, "omit="+f.Name) ||
			depth > maxDepth {
			continue
		}

		name := prefix + snakeCase(f.Name)
		if f.Anonymous {
			name = strings.TrimSuffix(prefix, "_")
		}

		if s, ok := p.planField(f, name, tag, labels, depth); ok {
			s.index = f.Index[0]
			plan = append(plan, s)
		}
	}

	return plan
}

func (p *planner) planField(f reflect.StructField, name string, tag, labels []string, depth int) (step, bool) {
	t := f.Type
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	if s, ok := p.planLeaf(t, f.Name, name, tag, labels); ok {
		return s, true
	}

	switch t.Kind() {
	case reflect.Struct:
		if name != "" {
			name += "_"
		}
		s := step{kind: kindStruct, inner: p.planFields(t, name, tag, labels, depth+1)}
		s.inner = append(s.inner, p.planHistogram(t, f.Name, name, labels)...)
		return s, len(s.inner) > 0
	case reflect.Map:
		key := "key"
		for _, word := range tag {
			if l, ok := strings.CutPrefix(word, "label="); ok {
				key = l
			}
		}

		labels = append(slices.Clip(labels), key)
		elem := t.Elem()
		for elem.Kind() == reflect.Pointer {
			elem = elem.Elem()
		}

		if s, ok := p.planLeaf(elem, f.Name, name, tag, labels); ok && s.kind == kindNumber {
			return step{kind: kindMap, inner: []step{s}}, true
		}

		if elem.Kind() == reflect.Struct {
			s := step{kind: kindMap, inner: p.planFields(elem, name+"_", tag, labels, depth+1)}
			s.inner = append(s.inner, p.planHistogram(elem, f.Name, name+"_", labels)...)
			return s, len(s.inner) > 0
		}
	}

	return step{}, false
}

var (
	durationType = reflect.TypeFor[time.Duration]()
	timeType     = reflect.TypeFor[time.Time]()
	stringerType = reflect.TypeFor[fmt.Stringer]()
)

// planLeaf plans what is one metric, or one label.
func (p *planner) planLeaf(t reflect.Type, field, name string, tag, labels []string) (step, bool) {
	typ := prometheus.GaugeValue
	switch k := t.Kind(); {
	case t == durationType:
		name += "_seconds"
	case t == timeType:
		name += "_timestamp_seconds"
	case k == reflect.String, t.Implements(stringerType) && isInt(k):
		if len(labels) > 0 { // within a map there is no one info metric
			return step{}, false
		}
		p.infoLabels = append(p.infoLabels, name)
		return step{kind: kindLabel}, true
	case isUint(k):
		if !slices.ContainsFunc(positions, func(s string) bool { return strings.HasSuffix(field, s) }) {
			typ = prometheus.CounterValue
		}
	case !isInt(k) && k != reflect.Bool && k != reflect.Float32 && k != reflect.Float64:
		return step{}, false
	}

	switch {
	case slices.Contains(tag, "gauge"):
		typ = prometheus.GaugeValue
	case slices.Contains(tag, "counter"):
		typ = prometheus.CounterValue
	}

	if typ == prometheus.CounterValue {
		name += "_total"
	}

	full := p.name + "_" + strings.TrimPrefix(name, "_")
	d := prometheus.NewDesc(full, fmt.Sprintf("Field %s of the Stats of %s.", field, p.name), labels, nil)
	p.descs, p.names = append(p.descs, d), append(p.names, full)
	return step{kind: kindNumber, desc: d, typ: typ}, true
}

func (p *planner) checkDuplicateNames() error {
	var errs []error
	slices.Sort(p.names)
	for i, n := range p.names[:max(len(p.names)-1, 0)] {
		if n == p.names[i+1] {
			errs = append(errs, fmt.Errorf("prom: two fields are called %s", n))
		}
	}
	return errors.Join(errs...)
}

func isUint(k reflect.Kind) bool { return k >= reflect.Uint && k <= reflect.Uint64 }
func isInt(k reflect.Kind) bool  { return k >= reflect.Int && k <= reflect.Int64 || isUint(k) }

// scrape is the state of one call of Collect.
type scrape struct {
	ch   chan<- prometheus.Metric
	info []string
}

// collectStruct runs the steps on v, a struct or a pointer to one.
func (s *scrape) collectStruct(plan []step, v reflect.Value, labels []string) {
	v = dereference(v)
	for _, st := range plan {
		var f reflect.Value
		if v.IsValid() {
			f = dereference(v.Field(st.index))
		}

		switch {
		case st.kind == kindLabel: // one label each, whatever is nil
			s.info = append(s.info, labelValue(f))
		case st.kind == kindStruct:
			s.collectStruct(st.inner, f, labels)
		case !f.IsValid():
		case st.kind == kindHistogram:
			s.collectHistogram(st, v, labels)
		case st.kind == kindNumber:
			s.collectNumber(st, f, labels)
		case st.kind == kindMap:
			for iter := f.MapRange(); iter.Next(); {
				with := append(slices.Clip(labels), labelValue(iter.Key()))
				if elem := dereference(iter.Value()); !elem.IsValid() {
					continue
				} else if len(st.inner) == 1 && st.inner[0].kind == kindNumber &&
					(elem.Kind() != reflect.Struct || elem.Type() == timeType) {
					s.collectNumber(st.inner[0], elem, with)
				} else {
					s.collectStruct(st.inner, elem, with)
				}
			}
		}
	}
}

// dereference follows pointers; the result is invalid if one is nil.
func dereference(v reflect.Value) reflect.Value {
	for v.IsValid() && v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	return v
}

func (s *scrape) collectNumber(st step, v reflect.Value, labels []string) {
	var n float64
	switch k := v.Kind(); {
	case v.Type() == durationType:
		n = time.Duration(v.Int()).Seconds()
	case v.Type() == timeType:
		if t, ok := v.Interface().(time.Time); ok && !t.IsZero() {
			n = float64(t.Unix()) + float64(t.Nanosecond())/1e9 // UnixNano ends in 2262
		}
	case isUint(k):
		n = float64(v.Uint())
	case isInt(k):
		n = float64(v.Int())
	case k == reflect.Bool:
		if v.Bool() {
			n = 1
		}
	default:
		n = v.Float()
	}

	m, err := prometheus.NewConstMetric(st.desc, st.typ, n, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(st.desc, err)
	}

	s.ch <- m
}

func labelValue(v reflect.Value) string {
	if !v.IsValid() {
		return ""
	}
	return strings.ToValidUTF8(fmt.Sprint(v.Interface()), "\uFFFD")
}

// snakeCase turns TCPConns into tcp_conns.
func snakeCase(name string) string {
	var b strings.Builder
	rs := []rune(name)
	for i, r := range rs {
		if i > 0 && unicode.IsUpper(r) {
			before, after := rs[i-1], 'A'
			if i+1 < len(rs) {
				after = rs[i+1]
			}
			if !unicode.IsUpper(before) && before != '_' || unicode.IsLower(after) && before != '_' {
				b.WriteByte('_')
			}
		}

		b.WriteRune(unicode.ToLower(r))
	}

	return b.String()
}
