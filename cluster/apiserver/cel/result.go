package cel

import (
	"encoding/base64"
	"errors"
	"fmt"
	"math"

	"github.com/google/cel-go/common/types"
	"github.com/google/cel-go/common/types/ref"
	"github.com/google/cel-go/common/types/traits"
	"k8s.io/apiserver/pkg/cel/mutation"
	"k8s.io/apiserver/pkg/cel/mutation/dynamic"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// resultOf checks the type of a value, which the checker could not if it is dyn, and returns its Go form.
func resultOf(value ref.Val, want rules.Result) (any, error) {
	var fits bool
	switch value.(type) {
	case types.Bool:
		fits = want == rules.Bool
	case types.String:
		fits = want == rules.Text || want == rules.TextOrNull
	case types.Null:
		fits = want == rules.TextOrNull
	case *dynamic.ObjectVal:
		fits = want == rules.ApplyConfiguration
	case traits.Lister:
		fits = want == rules.JSONPatch
	}

	if !fits {
		return nil, errWrongType(want, value.Type().TypeName())
	}

	c := conversion{room: maxResultBytes}
	return c.toJSON(value)
}

const (
	// maxResultBytes is more than an object can hold. A list that repeats a long text or another list costs little, and
	// is huge as JSON.
	maxResultBytes = 8 << 20
	bytesPerValue  = 8
)

// conversion turns one result into decoded JSON.
type conversion struct {
	room int // in bytes
}

func (c *conversion) toJSON(value ref.Val) (any, error) {
	c.room -= sizeOf(value)
	if c.room < 0 {
		return nil, fmt.Errorf("the result has more than %d bytes", maxResultBytes)
	}

	switch v := value.(type) {
	case *mutation.JSONPatchVal:
		return c.operationToJSON(v)
	case *dynamic.ObjectVal:
		if err := v.CheckTypeNamesMatchFieldPathNames(); err != nil {
			return nil, fmt.Errorf("type mismatch: %w", err)
		}
		return c.toJSON(types.DefaultTypeAdapter.NativeToValue(v.Value()))
	case traits.Mapper:
		return c.mapToJSON(v)
	case traits.Lister:
		return c.listToJSON(v)
	}

	return scalarToJSON(value)
}

// sizeOf leaves out the values and the keys within a value.
func sizeOf(value ref.Val) int {
	switch v := value.(type) {
	case types.String:
		return bytesPerValue + len(v)
	case types.Bytes:
		return bytesPerValue + len(v)
	case *mutation.JSONPatchVal:
		return bytesPerValue + len(v.Op) + len(v.Path) + len(v.From)
	}

	return bytesPerValue
}

func (c *conversion) operationToJSON(v *mutation.JSONPatchVal) (_ any, err error) {
	operation := map[string]any{"op": v.Op, "path": v.Path}
	if v.From != "" {
		operation["from"] = v.From
	}
	if v.Val != nil {
		operation["value"], err = c.toJSON(v.Val)
	}

	return operation, err
}

func (c *conversion) mapToJSON(v traits.Mapper) (_ any, err error) {
	members := map[string]any{}
	for keys := v.Iterator(); keys.HasNext() == types.True; {
		key := keys.Next()
		name, isText := key.(types.String)
		if !isText {
			return nil, errors.New("the keys of a map must be strings")
		}

		c.room -= len(name)
		members[string(name)], err = c.toJSON(v.Get(key))
		if err != nil {
			return nil, err
		}
	}

	return members, nil
}

func (c *conversion) listToJSON(v traits.Lister) (any, error) {
	items := []any{}
	for values := v.Iterator(); values.HasNext() == types.True; {
		item, err := c.toJSON(values.Next())
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}

	return items, nil
}

func scalarToJSON(value ref.Val) (any, error) {
	switch v := value.(type) {
	case types.Null:
		return nil, nil
	case types.Bool, types.String, types.Int:
		return v.Value(), nil
	case types.Uint, types.Timestamp, types.Duration:
		return scalarToJSON(v.ConvertToType(jsonTypes[v.Type()]))
	case types.Bytes:
		return base64.StdEncoding.EncodeToString(v), nil
	case types.Double:
		if number := float64(v); !math.IsNaN(number) && !math.IsInf(number, 0) {
			return number, nil
		}
	case *types.Err:
		return nil, v
	}

	return nil, fmt.Errorf("this %s has no form in JSON", value.Type().TypeName())
}

var jsonTypes = map[ref.Type]ref.Type{
	types.UintType:      types.IntType,
	types.TimestampType: types.StringType,
	types.DurationType:  types.StringType,
}
