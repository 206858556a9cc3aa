// This target has no API. Its definitions only change what the linker binds Swift's static runtime to.
#pragma once
