# JNA finds classes, fields and methods by their names.
-keep class com.sun.jna.** { *; }
-keep class dev.synod.** { *; }
-dontwarn java.awt.**
