/*
 * A fake of the Windows computenetwork.dll, for tests under Wine. It stores its state in the directory $UNSTALE_TEST_HNS:
 *
 * GUID.state            the endpoint's state, as a number
 * GUID.endpoint         its properties without the policies and the closing brace: {"ID":"GUID",...
 * GUID.policies         its policies: [{...},...]
 * GUID.delete-on-query  if present, the endpoint is deleted when its properties are queried
 * GUID.network          a network's properties without the policies and the closing brace
 * GUID.ID.policy        one of its policies, whose settings have that Id: {"Type":...}
 * requests              one line for each call to HcnModifyEndpoint or HcnModifyNetwork
 * fail                  if present, listing endpoints fails with E_ACCESSDENIED
 */
#include <windows.h>
#include <objbase.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NOT_FOUND HRESULT_FROM_WIN32(ERROR_NOT_FOUND)
#define ID_LENGTH 36
#define PATH_SIZE 1024

/* Returns the path of a state file. The result is valid until the end of the caller's block. */
#define state_path(name, suffix) format_path((char[PATH_SIZE]){0}, name, suffix)
static char *format_path(char *text, const char *name, const char *suffix)
{
	snprintf(text, PATH_SIZE, "%s\\%s%s", getenv("UNSTALE_TEST_HNS"), name, suffix);
	return text;
}

/* Returns the contents of a file, or NULL if it does not exist. The caller must free the result. */
static char *read_file(const char *file)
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

static int file_exists(const char *file) { return GetFileAttributesA(file) != INVALID_FILE_ATTRIBUTES; }

/* Converts UTF-8 to UTF-16. The caller must free the result with CoTaskMemFree. */
static WCHAR *to_utf16(const char *text)
{
	int n = MultiByteToWideChar(CP_UTF8, 0, text, -1, NULL, 0);
	WCHAR *w = CoTaskMemAlloc(n * sizeof *w);
	MultiByteToWideChar(CP_UTF8, 0, text, -1, w, n);
	return w;
}

/* Converts UTF-16 to UTF-8. The caller must free the result. */
static char *to_utf8(const WCHAR *w)
{
	int n = WideCharToMultiByte(CP_UTF8, 0, w, -1, NULL, 0, NULL, NULL);
	char *text = malloc(n);
	WideCharToMultiByte(CP_UTF8, 0, w, -1, text, n, NULL, NULL);
	return text;
}

/* Reports whether an endpoint matches a query. The query's filter is escaped JSON: {\"ID\":\"GUID\"} or {\"State\":3}. */
static int matches_query(const char *query, const char *id)
{
	const char *filter = strstr(query, "ID\\\":\\\"");
	if (filter)
		return !_strnicmp(filter + 7, id, ID_LENGTH);
	filter = strstr(query, "State\\\":");
	char *state = read_file(state_path(id, ".state"));
	int match = !filter || (state && atoi(state) == atoi(filter + 8));
	free(state);
	return match;
}

/* Reports whether a network matches a query, whose filter is {\"Name\":\"NAME\"}. */
static int matches_name(const char *query, const char *id)
{
	char name[64], field[80], *network = read_file(state_path(id, ".network"));
	const char *filter = strstr(query, "Name\\\":\\\"");
	int match = !filter;
	if (filter && sscanf(filter + 9, "%63[^\\]", name) == 1) {
		sprintf(field, "\"Name\":\"%s\"", name);
		match = network && strstr(network, field);
	}
	free(network);
	return match;
}

/* Lists the IDs that have a file with the given suffix and match the query. */
static HRESULT enumerate(const char *suffix, int (*matches)(const char *, const char *), PCWSTR query, PWSTR *ids)
{
	char *q = to_utf8(query), *list = strdup("[");
	WIN32_FIND_DATAA found;
	HANDLE search = FindFirstFileA(state_path("*", suffix), &found);
	for (int more = search != INVALID_HANDLE_VALUE; more; more = FindNextFileA(search, &found)) {
		found.cFileName[ID_LENGTH] = 0;
		if (!matches(q, found.cFileName))
			continue;
		list = realloc(list, strlen(list) + ID_LENGTH + 8);
		sprintf(list + strlen(list), "%s\"%s\"", list[1] ? "," : "", found.cFileName);
	}
	if (search != INVALID_HANDLE_VALUE)
		FindClose(search);
	strcat(list, "]");
	*ids = to_utf16(list);
	free(list);
	free(q);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnEnumerateEndpoints(PCWSTR query, PWSTR *endpoints, PWSTR *error)
{
	if (file_exists(state_path("fail", "")))
		return E_ACCESSDENIED;
	return enumerate(".endpoint", matches_query, query, endpoints);
}

/* The returned handle is a copy of the ID. */
static HRESULT open_handle(const char *suffix, REFGUID guid, void **handle)
{
	char id[ID_LENGTH + 1];
	sprintf(id, "%08lx-%04x-%04x-%02x%02x-%02x%02x%02x%02x%02x%02x", guid->Data1, guid->Data2, guid->Data3, guid->Data4[0], guid->Data4[1],
		guid->Data4[2], guid->Data4[3], guid->Data4[4], guid->Data4[5], guid->Data4[6], guid->Data4[7]);
	if (!file_exists(state_path(id, suffix)))
		return NOT_FOUND;
	*handle = strdup(id);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnOpenEndpoint(REFGUID guid, void **endpoint, PWSTR *error)
{
	return open_handle(".endpoint", guid, endpoint);
}

__declspec(dllexport) HRESULT WINAPI HcnCloseEndpoint(void *endpoint)
{
	free(endpoint);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnQueryEndpointProperties(void *endpoint, PCWSTR query, PWSTR *properties, PWSTR *error)
{
	if (DeleteFileA(state_path(endpoint, ".delete-on-query")))
		DeleteFileA(state_path(endpoint, ".endpoint"));
	char *start = read_file(state_path(endpoint, ".endpoint")), *policies = read_file(state_path(endpoint, ".policies"));
	HRESULT result = NOT_FOUND;
	if (start && policies) {
		char *json = malloc(strlen(start) + strlen(policies) + 32);
		sprintf(json, "%s,\"Policies\":%s}", start, policies);
		*properties = to_utf16(json);
		free(json);
		result = S_OK;
	}
	free(start);
	free(policies);
	return result;
}

/* Handles {"ResourceType":"Policy","RequestType":"Update","Settings":{"Policies":[...]}}, and RequestType "Add". */
__declspec(dllexport) HRESULT WINAPI HcnModifyEndpoint(void *endpoint, PCWSTR settings, PWSTR *error)
{
	char *request = to_utf8(settings), *list = strstr(request, "\"Settings\":{\"Policies\":["), *before = read_file(state_path(endpoint, ".policies"));
	FILE *f = fopen(state_path("requests", ""), "ab");
	fprintf(f, "%s %s\n", (char *)endpoint, request);
	fclose(f);
	if (!list || !before)
		return E_INVALIDARG;
	list += strlen("\"Settings\":{\"Policies\":[");
	list[strlen(list) - 3] = 0; /* ]}} */
	before[strlen(before) - 1] = 0;
	int add = strstr(request, "\"RequestType\":\"Add\"") && before[1] && *list;
	f = fopen(state_path(endpoint, ".policies"), "wb");
	fprintf(f, "%s%s%s]", strstr(request, "\"RequestType\":\"Add\"") ? before : "[", add ? "," : "", list);
	fclose(f);
	free(request);
	free(before);
	return S_OK;
}

/* Makes each query and update of a network atomic. */
static SRWLOCK network_lock = SRWLOCK_INIT;

__declspec(dllexport) HRESULT WINAPI HcnEnumerateNetworks(PCWSTR query, PWSTR *networks, PWSTR *error)
{
	return enumerate(".network", matches_name, query, networks);
}

__declspec(dllexport) HRESULT WINAPI HcnOpenNetwork(REFGUID guid, void **network, PWSTR *error)
{
	return open_handle(".network", guid, network);
}

__declspec(dllexport) HRESULT WINAPI HcnCloseNetwork(void *network)
{
	free(network);
	return S_OK;
}

__declspec(dllexport) HRESULT WINAPI HcnQueryNetworkProperties(void *network, PCWSTR query, PWSTR *properties, PWSTR *error)
{
	char *json = read_file(state_path(network, ".network"));
	if (!json)
		return NOT_FOUND;
	json = strcat(realloc(json, strlen(json) + 32), ",\"Policies\":[");
	AcquireSRWLockExclusive(&network_lock);
	WIN32_FIND_DATAA found;
	HANDLE search = FindFirstFileA(state_path(network, ".*.policy"), &found);
	for (int more = search != INVALID_HANDLE_VALUE, n = 0; more; more = FindNextFileA(search, &found)) {
		char *policy = read_file(state_path(found.cFileName, ""));
		json = realloc(json, strlen(json) + strlen(policy) + 8);
		sprintf(json + strlen(json), "%s%s", n++ ? "," : "", policy);
		free(policy);
	}
	if (search != INVALID_HANDLE_VALUE)
		FindClose(search);
	ReleaseSRWLockExclusive(&network_lock);
	*properties = to_utf16(strcat(json, "]}"));
	free(json);
	return S_OK;
}

/*
 * Handles an Update of one policy. As Azure NPM expects of HNS, it replaces the policy that has the same Id and leaves the others.
 * It fails if there is none.
 */
__declspec(dllexport) HRESULT WINAPI HcnModifyNetwork(void *network, PCWSTR settings, PWSTR *error)
{
	const char *start = "{\"ResourceType\":\"Policy\",\"RequestType\":\"Update\",\"Settings\":{\"Policies\":[";
	char *request = to_utf8(settings), *field = strstr(request, "\"Id\":\""), id[64], suffix[80];
	FILE *f = fopen(state_path("requests", ""), "ab");
	fprintf(f, "%s %s\n", (char *)network, request);
	fclose(f);
	if (strncmp(request, start, strlen(start)) || !field || sscanf(field + 6, "%63[^\"]", id) != 1)
		return E_INVALIDARG;
	sprintf(suffix, ".%s.policy", id);
	if (!file_exists(state_path(network, suffix)))
		return NOT_FOUND;
	request[strlen(request) - 3] = 0; /* ]}} */
	AcquireSRWLockExclusive(&network_lock);
	f = fopen(state_path(network, suffix), "wb");
	fputs(request + strlen(start), f);
	fclose(f);
	ReleaseSRWLockExclusive(&network_lock);
	free(request);
	return S_OK;
}
