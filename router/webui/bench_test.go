package webui

import (
	"encoding/json"
	"reflect"
	"testing"
)

// BenchmarkEvent measures the router's cost for one second of watching, excluding the report itself.
func BenchmarkEvent(b *testing.B) {
	before, after := generated(200, 2000, 100), generated(200, 2000, 101)
	shown := viewModelOf(before)
	var event []byte
	for b.Loop() {
		event, _ = json.Marshal(mergePatch(reflect.ValueOf(shown), reflect.ValueOf(viewModelOf(after))))
	}
	b.ReportMetric(float64(len(event)), "B/event")
	first, _ := json.Marshal(shown)
	b.ReportMetric(float64(len(first)), "B/first-event")
}
