package state

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ConfigMap holds settings that pods get as variables or as files: see workload.EnvSource and workload.FileSource. Each
// key has 1 to 253 letters, digits, "-", "_" and ".". As JSON, a ConfigMap must fit into a transaction, which has 3
// MiB. A ConfigMap that is written by Apply must fit twice.
type ConfigMap struct {
	Namespace   string              `json:"namespace,omitempty"` // default: from the row's key
	Name        string              `json:"name,omitempty"`      // default: from the row's key
	Labels      clusterparts.Labels `json:"labels,omitempty"`
	Annotations map[string]string   `json:"annotations,omitempty"`
	Data        map[string]string   `json:"data,omitempty"`   // in UTF-8
	Binary      map[string][]byte   `json:"binary,omitempty"` // under other keys than Data
	// Immutable makes the table refuse every change of Data, Binary and Immutable. The row can still be deleted.
	Immutable bool `json:"immutable,omitempty"`
}

// Key returns namespace/name.
func (c ConfigMap) Key() string { return c.Namespace + "/" + c.Name }

// Values returns Data and Binary in a new map.
func (c ConfigMap) Values() map[string][]byte {
	values := make(map[string][]byte, len(c.Data)+len(c.Binary))
	maps.Copy(values, c.Binary)
	for key, text := range c.Data {
		values[key] = []byte(text)
	}
	return values
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (c ConfigMap) Validate() error {
	errs := checkConfigHead("ConfigMap", c.Namespace, c.Name, c.Labels)
	for _, key := range slices.Sorted(maps.Keys(c.Data)) {
		checkDataKey(errs, "data", key)
		if strings.ToValidUTF8(c.Data[key], "") != c.Data[key] {
			errs.Addf("data", "has %.40q, which is not UTF-8; put it into Binary", key)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(c.Binary)) {
		checkDataKey(errs, "binaryData", key)
		if _, twice := c.Data[key]; twice {
			errs.Addf("binaryData", "has %.40q, and so has data", key)
		}
	}

	return errs.Err()
}

func checkConfigHead(kind, namespace, name string, labels clusterparts.Labels) *validation.FieldErrors {
	errs := &validation.FieldErrors{Object: kind + " " + namespace + "/" + name}
	errs.Check("metadata.namespace", manifest.DNSLabel(namespace))
	errs.Check("metadata.name", manifest.DNSSubdomain(name))
	if err := labels.Validate(); err != nil {
		errs.Add("metadata.labels", err.Error())
	}
	return errs
}

func checkDataKey(errs *validation.FieldErrors, path, key string) {
	if why := manifest.DataKey(key); why != "" {
		errs.Addf(path, "has the key %.40q; it %s", key, why)
	}
}

func admitConfigMap(_ *raftstore.Tx, key string, old, c *ConfigMap) error {
	if c == nil {
		return nil
	}

	if err := validation.NameFromKey("ConfigMap", key, &c.Namespace, &c.Name); err != nil {
		return err
	}

	if old != nil && old.Immutable && !(c.Immutable && maps.EqualFunc(old.Values(), c.Values(), bytes.Equal)) {
		return errImmutable("ConfigMap", key)
	}

	return nil
}

func errImmutable(kind, key string) error {
	return &clusterparts.FieldError{
		Object: kind + " " + key,
		Path:   "immutable",
		Reason: "is set, so the data cannot change; delete it first",
	}
}

// configManifest is what the manifests of ConfigMaps and Secrets have in common. The values are decoded apart, since a
// decoder's faults quote them.
type configManifest struct {
	manifest.TypeMeta
	Metadata  manifest.Meta   `json:"metadata"`
	Data      manifest.Unread `json:"data"`
	Immutable bool            `json:"immutable"`
}

const lastApplied = "kubectl.kubernetes.io/last-applied-configuration"

func configMapFromManifest(data json.RawMessage) (ConfigMap, []string, error) {
	var m struct {
		configManifest
		BinaryData manifest.Unread `json:"binaryData"`
	}
	errs, unread := decodeObject("ConfigMap", data, &m, &m.Metadata)
	delete(m.Metadata.Annotations, lastApplied)
	c := ConfigMap{Labels: m.Metadata.Labels, Annotations: m.Metadata.Annotations, Immutable: m.Immutable}
	c.Data = decodeTexts(errs, "data", m.Data)
	c.Binary = decodeBase64Values(errs, "binaryData", m.BinaryData)
	return c, unread, errs.Err()
}

// decodeObject fills in a struct, which has meta. The unknown fields are unread, unless they are near misses.
func decodeObject(
	kind string, data []byte, into any, meta *manifest.Meta,
) (errs *validation.FieldErrors, unread []string) {
	faults := manifest.Decode(data, into)
	errs = &validation.FieldErrors{Object: kind + " " + strings.TrimPrefix(meta.Namespace+"/"+meta.Name, "/")}
	for _, f := range faults {
		if f.IsUnknown() && !f.IsNearMiss() {
			unread = append(unread, f.Path)
		} else {
			errs.Faults = append(errs.Faults, f)
		}
	}

	slices.Sort(unread)
	return errs, unread
}

// checkNames is for a kind with a namespace whose table does not check them.
func checkNames(errs *validation.FieldErrors, meta *manifest.Meta) {
	errs.Check("metadata.name", manifest.DNSSubdomain(meta.Name))
	if meta.Namespace != "" {
		errs.Check("metadata.namespace", manifest.DNSLabel(meta.Namespace))
	}
}

// decodeTexts quotes no value in a fault.
func decodeTexts(errs *validation.FieldErrors, path string, data []byte) (texts map[string]string) {
	var values map[string]any
	if len(data) > 0 && json.Unmarshal(data, &values) != nil {
		errs.Add(path, "must be an object")
	}

	for _, key := range slices.Sorted(maps.Keys(values)) {
		text, isText := values[key].(string)
		if !isText && values[key] != nil {
			errs.Add(path+"["+key+"]", "must be a string; put it in quotes")
		}
		if texts == nil {
			texts = map[string]string{}
		}
		texts[key] = text
	}

	return texts
}

func decodeBase64Values(errs *validation.FieldErrors, path string, data []byte) (values map[string][]byte) {
	texts := decodeTexts(errs, path, data)
	for _, key := range slices.Sorted(maps.Keys(texts)) {
		value, err := base64.StdEncoding.DecodeString(texts[key])
		if err != nil {
			errs.Add(path+"["+key+"]", "must be in base64")
		}
		if values == nil {
			values = map[string][]byte{}
		}
		values[key] = value
	}

	return values
}
