package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func check(t *testing.T, function function, payload string, status int, result string) {
	t.Helper()
	recorder := httptest.NewRecorder()
	function.ServeHTTP(recorder, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(payload)))
	if body := recorder.Body.String(); recorder.Code != status || !strings.Contains(body, result) {
		t.Errorf("got %d %s, want %d %s", recorder.Code, body, status, result)
	}
}

func TestReturnsGreeting(t *testing.T) {
	check(t, answer, `"Ada"`, http.StatusOK, `{"hello":"Ada"}`)
}

func TestRefusesInvalidJSON(t *testing.T) {
	check(t, answer, "{", http.StatusBadRequest, "the payload is not JSON")
}

func TestReturnsPanicAsError(t *testing.T) {
	fail := func(any) (any, error) { panic("no") }
	check(t, fail, "1", http.StatusInternalServerError, `{"error":"panic: no"}`)
}
