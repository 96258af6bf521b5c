package rest

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// maxItems bounds the memory of a body in its Go type, where an item of two bytes can become a struct of many hundreds.
const maxItems = 100_000

var errTooManyItems = fmt.Errorf("it has more than %d items", maxItems)

// countItems returns the length of all lists in a JSON value.
func countItems(value any) (n int) {
	switch v := value.(type) {
	case map[string]any:
		for _, member := range v {
			n += countItems(member)
		}
	case []any:
		for _, item := range v {
			n += 1 + countItems(item)
		}
	}

	return n
}

// messageCount is the number of messages in protobuf. It takes the Go type to tell them from bytes, such as a Secret's.
type messageCount int

// add takes the encoding of a struct, or of one entry of a map.
func (n *messageCount) add(data []byte, t reflect.Type, depth int) error {
	*n++
	if *n > maxItems {
		return errTooManyItems
	}
	if depth > kube.MaxDepth {
		return fmt.Errorf("it has more than %d levels", kube.MaxDepth)
	}

	members := protobufFields(t)
	for len(data) > 0 {
		number, wireType, size := protowire.ConsumeField(data)
		if size < 0 {
			return protowire.ParseError(size)
		}

		isIntegerValue := t.Kind() == reflect.Map && number == 2 && reflect.Zero(t.Elem()).CanInt()
		if t.Kind() == reflect.Map && wireType != protowire.BytesType && !isIntegerValue {
			// The generated code would take it for a length.
			return errors.New("an entry of a map has a wrong wire type")
		}

		if inner := members[number]; inner != nil && wireType == protowire.BytesType {
			_, _, tagSize := protowire.ConsumeTag(data)
			message, _ := protowire.ConsumeBytes(data[tagSize:])
			if err := n.add(message, inner, depth+1); err != nil {
				return err
			}
		}

		data = data[size:]
	}

	return nil
}

var protobufFieldsByType sync.Map

// protobufFields returns the types of the fields that are messages.
func protobufFields(t reflect.Type) map[protowire.Number]reflect.Type {
	if known, ok := protobufFieldsByType.Load(t); ok {
		return known.(map[protowire.Number]reflect.Type)
	}

	members := map[protowire.Number]reflect.Type{}
	note := func(number int, inner reflect.Type) {
		for inner.Kind() == reflect.Pointer || inner.Kind() == reflect.Slice {
			inner = inner.Elem()
		}
		if inner.Kind() == reflect.Struct || inner.Kind() == reflect.Map {
			members[protowire.Number(number)] = inner
		}
	}

	if t.Kind() == reflect.Map {
		note(2, t.Elem())
	} else {
		for f := range t.Fields() {
			if tag := strings.Split(f.Tag.Get("protobuf"), ","); len(tag) > 1 {
				number, _ := strconv.Atoi(tag[1]) // no field has 0
				note(number, f.Type)
			}
		}
	}

	protobufFieldsByType.Store(t, members)
	return members
}
