// Package eventlog stores the cluster's own events beside those of clients, and lets both expire.
package eventlog

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// batchPrefix is followed by the serial number of a row's first event, in 16 hexadecimal digits. The row has a line for
// each event: namespace/name, a space and its record. The name ends in that number and that of the line. A line may be
// empty.
const batchPrefix = kube.Prefix + "events/"

const component = "clusterparts"

type record struct {
	About   corev1.ObjectReference `json:"about"`
	Time    time.Time              `json:"time"`
	Reason  string                 `json:"reason"`
	Message string                 `json:"message,omitempty"`
	Warning bool                   `json:"warning,omitempty"`
}

func batchKey(serial uint64) string { return fmt.Sprintf("%s%016x", batchPrefix, serial) }

func encodeBatch(serial uint64, all []record) (row []byte) {
	for i, e := range all {
		name := strings.TrimRight(fmt.Sprintf("%.200s", e.About.Name), ".-")
		row = fmt.Appendf(row, "%s/%s.%012x-%02x %s\n",
			cmp.Or(e.About.Namespace, metav1.NamespaceDefault), name, serial, i, kube.Encode(e))
	}
	return row
}

// eventsIn yields namespace/name and the record.
func eventsIn(row []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, data []byte) bool) {
		for line := range bytes.Lines(row) {
			if name, data, found := bytes.Cut(line, []byte(" ")); found && !yield(name, data) {
				return
			}
		}
	}
}

// Install adds the cluster's events to the view of those that clients write.
func Install(v *kube.View) {
	written := *v
	v.Prefixes = append(slices.Clip(v.Prefixes), batchPrefix)
	v.Names = func(r kube.Reader, key string) (names []kube.Name) {
		if !strings.HasPrefix(key, batchPrefix) {
			return written.Names(r, key)
		}
		row, _ := r.Get(key)
		for name := range eventsIn(row.Value) {
			names = append(names, kube.ParseName(string(name)))
		}
		return names
	}

	v.Read = func(r kube.Reader, name kube.Name) (*kube.Entry, error) {
		if e := readOwn(r, name); e != nil {
			return e, nil
		}
		return written.Read(r, name)
	}

	v.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if readOwn(kube.TxReader{Tx: tx}, c.Name) != nil {
			return c.Forbid("it is one of the cluster's own, which expire by themselves")
		}
		return written.Write(tx, c)
	}
}

func readOwn(r kube.Reader, name kube.Name) *kube.Entry {
	digits, _, hasLine := strings.Cut(name.Name[strings.LastIndexByte(name.Name, '.')+1:], "-")
	serial, err := strconv.ParseUint(digits, 16, 64)
	if !hasLine || err != nil {
		return nil
	}

	row, _ := r.Get(batchKey(serial))
	wanted := name.String()
	e := record{}
	for has, data := range eventsIn(row.Value) {
		if string(has) == wanted && json.Unmarshal(data, &e) == nil {
			return e.toEntry(name, row)
		}
	}

	return nil
}

// toEntry has the version of the row's creation, since later writes only remove lines.
func (e record) toEntry(name kube.Name, row raftstore.KV) *kube.Entry {
	at := metav1.NewTime(e.Time)
	severity := corev1.EventTypeNormal
	if e.Warning {
		severity = corev1.EventTypeWarning
	}

	meta := &metav1.ObjectMeta{
		Namespace:         name.Namespace,
		Name:              name.Name,
		UID:               kube.UID(row.Key, row.Create, name.Name),
		CreationTimestamp: at,
	}

	entry := kube.NewEntry(meta, row.Create, kube.Encode(map[string]any{
		"apiVersion":         "v1",
		"kind":               "Event",
		"involvedObject":     e.About,
		"type":               severity,
		"reason":             e.Reason,
		"message":            e.Message,
		"count":              1,
		"firstTimestamp":     at,
		"lastTimestamp":      at,
		"eventTime":          nil,
		"source":             corev1.EventSource{Component: component},
		"reportingComponent": component,
		"reportingInstance":  "",
	}))

	entry.Derived = true
	return entry
}
