package api

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Sample is one Prometheus sample. All samples with the same name must have the same help, type and label names.
type Sample struct {
	Name    string // such as "weft_peers"
	Help    string
	Counter bool // a counter rather than a gauge
	Labels  map[string]string
	Value   float64
}

// metrics is a server's private Prometheus registry.
type metrics struct {
	registry     *prometheus.Registry
	requestCount *prometheus.CounterVec
}

// newMetrics registers the process metrics and, unless it is nil, samples, which is called at each scrape.
func newMetrics(samples func() []Sample) *metrics {
	m := &metrics{
		registry: prometheus.NewRegistry(),
		requestCount: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "weft_api_requests_total",
			Help: "Requests answered, by operation and HTTP status.",
		}, []string{"operation", "code"}),
	}

	m.registry.MustRegister(m.requestCount, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	if samples != nil {
		m.registry.MustRegister(sampleCollector(samples))
	}
	return m
}

func (m *metrics) scrapeHandler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
}

// sampleCollector is an unchecked collector, because its metrics are only known at scrape time.
type sampleCollector func() []Sample

func (sampleCollector) Describe(chan<- *prometheus.Desc) {}

func (s sampleCollector) Collect(out chan<- prometheus.Metric) {
	for _, sample := range s() {
		kind := prometheus.GaugeValue
		if sample.Counter {
			kind = prometheus.CounterValue
		}

		desc := prometheus.NewDesc(sample.Name, sample.Help, nil, sample.Labels)
		m, err := prometheus.NewConstMetric(desc, kind, sample.Value)
		if err != nil {
			m = prometheus.NewInvalidMetric(desc, err)
		}
		out <- m
	}
}
