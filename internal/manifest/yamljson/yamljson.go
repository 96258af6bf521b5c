// Package yamljson converts YAML to JSON as kubectl does, but refuses duplicate keys, invisible characters in the
// structure, and aliases that would fill the memory. It is apart from package manifest, so that those who read only
// JSON do not link it.
package yamljson

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	goyaml "go.yaml.in/yaml/v2"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

const (
	// maxGrowth is how many bytes the aliases of one text may add to it.
	maxGrowth = 4 << 20
	// maxDepth ends an anchor that contains itself.
	maxDepth = 1000
)

var errTooLarge = fmt.Errorf("aliases expand the text by more than %d MiB", maxGrowth>>20)

// NewConverter returns a manifest.YAMLConverter for the documents of one text. It is not safe for concurrent use.
func NewConverter() func(document []byte) ([]byte, error) {
	room := maxGrowth
	return func(document []byte) ([]byte, error) {
		if bytes.IndexByte(document, '&') >= 0 && bytes.IndexByte(document, '*') >= 0 {
			left, err := measure(document, room+len(document))
			room = max(min(room, left), 0)
			if err != nil {
				return nil, pastedyaml.Check(document, err)
			}
		}

		data, err := convert(document)
		if err := pastedyaml.Check(document, err); err != nil {
			return nil, err
		}

		return data, nil
	}
}

// convert lets a key replace one that a merge (<<) has set, which the strict parser takes for a duplicate.
func convert(document []byte) ([]byte, error) {
	data, err := yaml.YAMLToJSONStrict(document)
	duplicates, ok := errors.AsType[*goyaml.TypeError](err)

	var written goyaml.MapSlice // it has no merged keys
	if !ok || !bytes.Contains(document, []byte("<<")) || goyaml.Unmarshal(document, &written) != nil {
		return data, err
	}

	twice := map[string]bool{}
	findDuplicateKeys(written, twice)
	if len(twice) == 0 {
		return yaml.YAMLToJSON(document)
	}

	duplicates.Errors = slices.DeleteFunc(duplicates.Errors, func(line string) bool {
		_, key, _ := strings.Cut(strings.TrimSuffix(line, " already set in map"), ": key ")
		return !twice[key]
	})

	return nil, err
}

// findDuplicateKeys names the keys as the parser's errors do.
func findDuplicateKeys(value any, found map[string]bool) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			findDuplicateKeys(element, found)
		}
	case goyaml.MapSlice:
		seen := map[string]bool{}
		for _, item := range value {
			key := fmt.Sprintf("%#v", item.Key)
			if seen[key] {
				found[key] = true
			}
			seen[key] = true
			findDuplicateKeys(item.Value, found)
		}
	}
}

// measure returns what is left of room after a document with its aliases expanded. The parser limits how many values
// aliases make, but not how long they are.
func measure(document []byte, room int) (left int, err error) {
	var root lazyValue
	if err = goyaml.Unmarshal(document, &root); err == nil {
		err = root.spend(&room, 0)
	}
	return room, err
}

// lazyValue is a value that has been parsed but not decoded, so that decoding can stop halfway. Null has no function.
// The pointer makes each a key of its own.
type lazyValue struct{ decode *func(any) error }

// UnmarshalText gets the strings "null" and "~", for which the parser does not call UnmarshalYAML.
func (*lazyValue) UnmarshalText([]byte) error { return nil }

func (v *lazyValue) UnmarshalYAML(decode func(any) error) error {
	v.decode = &decode
	return nil
}

// spend takes the length of each scalar from room, and 1 for each value, which is about what they take as text.
func (v *lazyValue) spend(room *int, depth int) error {
	*room--
	if *room < 0 {
		return errTooLarge
	}
	if v.decode == nil {
		return nil
	}
	if depth > maxDepth {
		return fmt.Errorf("values are nested more than %d deep, or an anchor contains itself", maxDepth)
	}

	text, children, err := v.open()
	*room -= len(text)
	if err != nil {
		return err
	}

	for _, child := range children {
		if err := child.spend(room, depth+1); err != nil {
			return err
		}
	}

	return nil
}

// open returns a scalar's text, a sequence's elements, or a mapping's keys and values.
func (v *lazyValue) open() (text string, children []lazyValue, err error) {
	isOtherKind := func(err error) bool {
		_, mismatch := errors.AsType[*goyaml.TypeError](err)
		return mismatch
	}

	if err = (*v.decode)(&text); !isOtherKind(err) {
		return text, nil, err
	}
	if err = (*v.decode)(&children); !isOtherKind(err) {
		return "", children, err
	}

	var members map[lazyValue]lazyValue
	err = (*v.decode)(&members)
	for key, value := range members {
		children = append(children, key, value)
	}

	return "", children, err
}
