/* Provides ProcessPrng, which the Go runtime loads from bcryptprimitives.dll. Wine 8 lacks that DLL. */
#include <windows.h>

BOOLEAN NTAPI SystemFunction036(PVOID, ULONG);

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) { return SystemFunction036(data, size); }
