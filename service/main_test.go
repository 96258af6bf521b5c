package service

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }
