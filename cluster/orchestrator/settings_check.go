package orchestrator

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	kjson "sigs.k8s.io/json"

	"github.com/clusterparts/clusterparts/service"
)

// checker is a section of the settings, or one setting, that checks its value when the file is read. The defaults are
// not set yet. The error names the setting, or is the library's error for a field that the setting fills. A check must
// not depend on the machine, since nearly every command reads the file.
type checker interface{ check() error }

// checkValues reports all bad values at once. What only the node can judge is left to cluster.Open.
func (s *settings) checkValues() error {
	_, invalid := s.clusterConfig()
	_, invalidBackups := s.backupSchedule()
	errs := []error{invalid, invalidBackups}

	if _, _, err := net.SplitHostPort(s.Metrics); s.Metrics != "" && err != nil {
		errs = append(errs, fmt.Errorf("metrics: is %.80q; must be host:port", s.Metrics))
	}

	return errors.Join(append(errs, checkSections(reflect.ValueOf(s).Elem())...)...)
}

// checkSections calls each checker among the fields of a section, at any depth. It enters no list and no map.
func checkSections(section reflect.Value) (errs []error) {
	for field, value := range section.Fields() {
		if !field.IsExported() || value.Kind() == reflect.Pointer && value.IsNil() {
			continue
		}

		value = reflect.Indirect(value)
		if c, isChecker := value.Addr().Interface().(checker); isChecker {
			errs = append(errs, c.check())
		}
		if isSection(value.Type()) {
			errs = append(errs, checkSections(value)...)
		}
	}

	return errs
}

// isSection is false for a struct that is one value, such as an address.
func isSection(t reflect.Type) bool { return t.Kind() == reflect.Struct && !decodesItself(t) }

func decodesItself(t reflect.Type) bool {
	switch reflect.New(t).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return true
	}
	return false
}

func settingName(section string, field reflect.StructField) string {
	return strings.TrimPrefix(section+"."+jsonName(field), ".")
}

func jsonName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}

// explainDecodingError replaces the decoder's error, which has Go's types, and for an address not even a path. An error
// in the program's own section stays as it is.
func explainDecodingError(data []byte, err error) error {
	if errs := findBadValues(data, reflect.TypeFor[settings](), ""); len(errs) > 0 {
		return errors.Join(errs...)
	}
	return err
}

// findBadValues returns an error for each of the innermost values that cannot be decoded.
func findBadValues(data json.RawMessage, t reflect.Type, name string) []error {
	err := kjson.UnmarshalCaseSensitivePreserveInts(data, reflect.New(t).Interface())
	if err == nil {
		return nil
	}

	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if errs := findBadMembers(data, t, name); len(errs) > 0 {
		return errs
	}

	if name == "" {
		return []error{errors.New("the file must have lines such as \"name: value\"")}
	}

	// These two times are kept as texts, and quotes would not mend a number.
	if name == "failover" || name == "backups.every" && string(data) != "false" {
		t = reflect.TypeFor[duration]()
	}

	if wanted := describeType(t); wanted != "" {
		return []error{fmt.Errorf("%s: is %.80s; must be %s", name, data, wanted)}
	}

	return []error{fmt.Errorf("%s: %w", name, err)}
}

func findBadMembers(data json.RawMessage, t reflect.Type, name string) (errs []error) {
	var elements []json.RawMessage
	var members map[string]json.RawMessage

	switch {
	case decodesItself(t):
	case t.Kind() == reflect.Slice && json.Unmarshal(data, &elements) == nil:
		for i, element := range elements {
			errs = append(errs, findBadValues(element, t.Elem(), fmt.Sprintf("%s[%d]", name, i))...)
		}
	case t.Kind() == reflect.Map && json.Unmarshal(data, &members) == nil:
		for _, key := range slices.Sorted(maps.Keys(members)) {
			errs = append(errs, findBadValues(members[key], t.Elem(), fmt.Sprintf("%s[%.80s]", name, key))...)
		}
	case t.Kind() == reflect.Struct && json.Unmarshal(data, &members) == nil:
		for field := range t.Fields() {
			if member, isSet := members[jsonName(field)]; isSet {
				errs = append(errs, findBadValues(member, field.Type, settingName(name, field))...)
			}
		}
	}

	return errs
}

var typeDescriptions = map[reflect.Type]string{
	reflect.TypeFor[netip.Addr]():       "an IP address",
	reflect.TypeFor[netip.AddrPort]():   "an IP address with a port",
	reflect.TypeFor[netip.Prefix]():     "a range of addresses, such as 10.0.0.0/16",
	reflect.TypeFor[slog.Level]():       "debug, info, warn or error",
	reflect.TypeFor[resourceSettings](): "a mapping of amounts, such as {cpu: 500m, memory: 1Gi}",
	reflect.TypeFor[reservedSettings](): "a mapping of amounts, such as {memory: 1Gi, pids: 4096}",
	reflect.TypeFor[byteSize]():         "a size such as 10Mi",
	reflect.TypeFor[duration]():         "a time such as 30s or 6h",
	reflect.TypeFor[uint16]():           "a whole number from 0 to 65535",
	reflect.TypeFor[uint32]():           "a whole number from 0 to 4294967295",

	reflect.TypeFor[service.AddrRange](): "a first and a last address, such as 192.0.2.100-192.0.2.250",
}

// describeType returns "" for a type whose own error says more.
func describeType(t reflect.Type) string {
	if description := typeDescriptions[t]; description != "" || decodesItself(t) {
		return description
	}

	switch t.Kind() {
	case reflect.String:
		return "a text; put it in quotes"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "a list"
	case reflect.Map, reflect.Struct:
		return "a mapping, such as {name: value}"
	case reflect.Float32, reflect.Float64:
		return "a number"
	}

	return "a whole number"
}
