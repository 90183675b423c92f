/*
 * A stand-in for Windows' computenetwork.dll, for tests under Wine: endpoints live as files in the folder $UNSTALE_TEST_HNS.
 *
 * GUID.state      the endpoint's state, a number
 * GUID.endpoint   its properties but for the policies: {"ID":"GUID",...
 * GUID.policies   its policies: [{...},...]
 * requests        each request that changed an endpoint, on a line of its own
 *
 * GUID.going      while it is there, the endpoint goes as soon as somebody asks for its properties
 *
 * While there is a file called fail, nobody may list endpoints.
 */
#include <windows.h>
#include <objbase.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NOT_FOUND HRESULT_FROM_WIN32(ERROR_NOT_FOUND)
#define ID_LENGTH 36

static char *path(const char *name, const char *ending)
{
	static char text[1024];
	snprintf(text, sizeof text, "%s\\%s%s", getenv("UNSTALE_TEST_HNS"), name, ending);
	return text;
}

/* The content of a file, to be freed; NULL if there is none. */
static char *content(const char *file)
{
	FILE *f = fopen(file, "rb");
	if (!f)
		return NULL;
	size_t size = 0, n;
	char *text = malloc(1);
	char part[4096];
	while ((n = fread(part, 1, sizeof part, f)) > 0) {
		text = realloc(text, size + n + 1);
		memcpy(text + size, part, n);
		size += n;
	}
	text[size] = 0;
	fclose(f);
	return text;
}

static int has(const char *file) { return GetFileAttributesA(file) != INVALID_FILE_ATTRIBUTES; }

/* Text as the callers want it: UTF-16, to be freed by CoTaskMemFree. */
static WCHAR *wide(const char *text)
{
	int n = MultiByteToWideChar(CP_UTF8, 0, text, -1, NULL, 0);
	WCHAR *w = CoTaskMemAlloc(n * sizeof *w);
	MultiByteToWideChar(CP_UTF8, 0, text, -1, w, n);
	return w;
}

static char *narrow(const WCHAR *w)
{
	int n = WideCharToMultiByte(CP_UTF8, 0, w, -1, NULL, 0, NULL, NULL);
	char *text = malloc(n);
	WideCharToMultiByte(CP_UTF8, 0, w, -1, text, n, NULL, NULL);
	return text;
}

/* The queries' filters are JSON within JSON: {\"ID\":\"GUID\"} or {\"State\":3}. */
static int wanted(const char *query, const char *id)
{
	const char *by = strstr(query, "ID\\\":\\\"");
	if (by)
		return !_strnicmp(by + 7, id, ID_LENGTH);
	by = strstr(query, "State\\\":");
	char *state = content(path(id, ".state"));
	int is = !by || (state && atoi(state) == atoi(by + 8));
	free(state);
	return is;
}

__declspec(dllexport) HRESULT WINAPI HcnEnumerateEndpoints(PCWSTR query, PWSTR *endpoints, PWSTR *error)
{
	if (has(path("fail", "")))
		return E_ACCESSDENIED;
	char *q = narrow(query), *list = strdup("[");
	WIN32_FIND_DATAA found;
	HANDLE search = FindFirstFileA(path("*", ".endpoint"), &found);
	for (int more = search != INVALID_HANDLE_VALUE; more; more = FindNextFileA(search, &found)) {
		found.cFileName[ID_LENGTH] = 0;
		if (!wanted(q, found.cFileName))
			continue;
		list = realloc(list, strlen(list) + ID_LENGTH + 8);
		sprintf(list + strlen(list), "%s\"%s\"", list[1] ? "," : "", found.cFileName);
	}
	if (search != INVALID_HANDLE_VALUE)
		FindClose(search);
	strcat(list, "]");
	*endpoints = wide(list);
	free(list);
	free(q);
	return S_OK;
}

/* A handle is the endpoint's id. */
__declspec(dllexport) HRESULT WINAPI HcnOpenEndpoint(REFGUID guid, void **endpoint, PWSTR *error)
{
	char id[ID_LENGTH + 1];
	sprintf(id, "%08lx-%04x-%04x-%02x%02x-%02x%02x%02x%02x%02x%02x", guid->Data1, guid->Data2, guid->Data3, guid->Data4[0], guid->Data4[1],
		guid->Data4[2], guid->Data4[3], guid->Data4[4], guid->Data4[5], guid->Data4[6], guid->Data4[7]);
	if (!has(path(id, ".endpoint")))
		return NOT_FOUND;
	*endpoint = strdup(id);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnDeleteEndpoint(REFGUID guid, PWSTR *error)
{
	void *id;
	HRESULT result = HcnOpenEndpoint(guid, &id, error);
	if (result != S_OK)
		return result;
	DeleteFileA(path(id, ".endpoint"));
	DeleteFileA(path(id, ".policies"));
	free(id);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnCloseEndpoint(void *endpoint)
{
	free(endpoint);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnQueryEndpointProperties(void *endpoint, PCWSTR query, PWSTR *properties, PWSTR *error)
{
	if (DeleteFileA(path(endpoint, ".going")))
		DeleteFileA(path(endpoint, ".endpoint"));
	char *start = content(path(endpoint, ".endpoint")), *policies = content(path(endpoint, ".policies"));
	HRESULT result = NOT_FOUND;
	if (start && policies) {
		char *whole = malloc(strlen(start) + strlen(policies) + 32);
		sprintf(whole, "%s,\"Policies\":%s}", start, policies);
		*properties = wide(whole);
		free(whole);
		result = S_OK;
	}
	free(start);
	free(policies);
	return result;
}

/* {"ResourceType":"Policy","RequestType":"Update","Settings":{"Policies":[...]}}, or Add. */
__declspec(dllexport) HRESULT WINAPI HcnModifyEndpoint(void *endpoint, PCWSTR settings, PWSTR *error)
{
	char *request = narrow(settings), *list = strstr(request, "\"Settings\":{\"Policies\":["), *before = content(path(endpoint, ".policies"));
	FILE *f = fopen(path("requests", ""), "ab");
	fprintf(f, "%s %s\n", (char *)endpoint, request);
	fclose(f);
	if (!list || !before)
		return E_INVALIDARG;
	list += strlen("\"Settings\":{\"Policies\":[");
	list[strlen(list) - 3] = 0; /* ]}} */
	before[strlen(before) - 1] = 0;
	int add = strstr(request, "\"RequestType\":\"Add\"") && before[1] && *list;
	f = fopen(path(endpoint, ".policies"), "wb");
	fprintf(f, "%s%s%s]", strstr(request, "\"RequestType\":\"Add\"") ? before : "[", add ? "," : "", list);
	fclose(f);
	free(request);
	free(before);
	return S_OK;
}
