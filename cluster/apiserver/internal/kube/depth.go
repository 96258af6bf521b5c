package kube

import (
	"fmt"
	"slices"
)

// MaxDepth is far below the limit of JSON's decoders, which an object would otherwise exceed within its row or a list.
const MaxDepth = 500

// CheckDepth is for each object from outside.
func CheckDepth(members map[string]any) error {
	if isDeeperThan(members, MaxDepth) {
		return fmt.Errorf("it has more than %d levels", MaxDepth)
	}
	return nil
}

func isDeeperThan(value any, levels int) bool {
	switch v := value.(type) {
	case map[string]any:
		for _, member := range v {
			if levels == 0 || isDeeperThan(member, levels-1) {
				return true
			}
		}
	case []any:
		return slices.ContainsFunc(v, func(item any) bool { return levels == 0 || isDeeperThan(item, levels-1) })
	}

	return false
}
